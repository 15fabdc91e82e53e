#!/usr/bin/env bash
# Runs `make setup` on a mock of an installed Postgres, and checks the private copy.

. "$(dirname "$0")/../lib/common.sh"

# Only its owner can enter this folder, as with /root.
folder=$(mktemp -d)
system=$folder/system
export CARGO_TARGET_DIR=$folder/target
trap 'bash -c ". scripts/lib/common.sh && rm -rf \"\$open_dir\""; rm -rf "$folder"' EXIT

mkdir -p "$system"/{bin,lib/pgxs/src/{makefiles,test},share/extension,include}
touch "$system"/{bin/{initdb,postgres},include/postgres.h,lib/{other,"$extension"}.so}
touch "$system/share/extension/$extension"{.control,--0.8.0.sql}
cat >"$system/bin/pg_config" <<END
#!/bin/sh
prefix=\$(dirname "\$(dirname "\$0")")
case \$1 in
--version) echo PostgreSQL $PG.1 ;;
--bindir) echo "\$prefix/bin" ;;
--pkglibdir) echo "\$prefix/lib" ;;
--sharedir) echo "\$prefix/share" ;;
--includedir-server) echo "\$prefix/include" ;;
--pgxs) echo "\$prefix/lib/pgxs/src/makefiles/pgxs.mk" ;;
esac
END
chmod 700 "$system"/bin/*

set_up() { PG_CONFIG=$system/bin/pg_config scripts/setup/postgres.sh; }

# expect NAME COMMAND…
expect() { if "${@:2}"; then say "ok $1"; else fail "not true: $1"; fi; }

set_up
copy=$(dirname "$(dirname "$(readlink "$CARGO_TARGET_DIR/setup/pg_config")")")
expect "the tests get a copy" test "$copy" != "$system" -a -f "$copy/lib/other.so"
expect "the copy lacks the system's inbox" test -z "$(find "$copy/" -mindepth 1 -name "$extension*")"
expect "the server's user can run the copy" as_server_user test -x "$copy/bin/postgres"

touch "$copy/lib/$extension.so"
say newer >"$system/lib/$extension.so"
set_up
expect "make install does not renew the copy" test -f "$copy/lib/$extension.so" -a ! -s "$copy/lib/$extension.so"

say newer >"$system/bin/postgres"
set_up
expect "a new server renews the copy" cmp "$system/bin/postgres" "$copy/bin/postgres"

# chosen_major [VARIABLE=VALUE]: prints the major that the scripts choose with the mock first in the PATH.
# shellcheck disable=SC2016 # the new shell expands it
chosen_major() { env -u PG -u PG_CONFIG PATH="$system/bin:$PATH" "$@" bash -c '. scripts/lib/common.sh && say "$PG"'; }

mkdir "$system/conda-meta"
other=$(($(chosen_major) == 16 ? 17 : 16))
sed -i "s/PostgreSQL $PG/PostgreSQL $other/" "$system/bin/pg_config"
expect "conda's Postgres in the PATH is skipped" test "$(chosen_major)" != "$other"
expect "a user can choose it" test "$(chosen_major PG_CONFIG="$system/bin/pg_config")" = "$other"
rmdir "$system/conda-meta"
expect "another one in the PATH is used" test "$(chosen_major)" = "$other"
