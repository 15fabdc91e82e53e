#!/usr/bin/env bash
# Installs PgBouncer and RabbitMQ if they are missing. The tests start their own processes of both.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"

. scripts/lib/packages.sh

PATH=$PATH:/usr/sbin
need_command pgbouncer pgbouncer
[ -x "${RABBITMQ_SERVER:-/usr/lib/rabbitmq/bin/rabbitmq-server}" ] || need_package RabbitMQ rabbitmq-server
