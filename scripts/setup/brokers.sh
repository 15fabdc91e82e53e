#!/usr/bin/env bash
# Installs PgBouncer and RabbitMQ if they are missing. The tests start their own processes of both.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"

. scripts/lib/packages.sh

need pgbouncer rabbitmq
