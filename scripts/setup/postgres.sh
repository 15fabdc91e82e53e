#!/usr/bin/env bash
# Finds or installs what building and testing needs: a Postgres server of the major PG (see pgrx.toml) with its headers,
# libclang and a C compiler. Writes what it found to target/setup/. As root, or with a sudo that asks no password, it
# installs missing packages with apt. Otherwise it names them and fails.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh

# The user that runs the server for root, because Postgres refuses to run as root.
server_user=postgres

# Whether a pg_config belongs to a complete server of the wanted major.
is_complete() {
    [[ $("$1" --version 2>/dev/null) == "PostgreSQL $PG"[.a-z]* ]] &&
        [ -f "$("$1" --includedir-server)/postgres.h" ] && [ -x "$("$1" --bindir)/initdb" ]
}

# Whether this user may install an extension there.
is_writable() { [ -w "$("$1" --pkglibdir)" ] && [ -w "$("$1" --sharedir)/extension" ]; }

# Sets PG_CONFIG to an installation of the system that can be used.
find_postgres() {
    local candidate
    for candidate in "${named:-$(toml "$feature" pg_config)}" "${named:-$(command -v pg_config || true)}"; do
        if is_complete "$candidate" && { is_writable "$candidate" || sudo_works; }; then
            PG_CONFIG=$candidate
            return
        fi
    done
    return 1
}

# Installs this major from conda-forge, and sets PG_CONFIG to it. It needs no root.
install_from_conda() {
    local folder=$target/pg
    # The server's user cannot read a closed folder, such as /root.
    if am_root && ! { mkdir -p "$folder" && sudo -n -u "$server_user" test -x "$folder"; }; then
        folder=$open_dir
    fi
    folder+=/pg$PG
    PG_CONFIG=$folder/bin/pg_config
    is_complete "$PG_CONFIG" && return
    have micromamba || fail "Postgres $PG is missing: install it with its headers, or install micromamba"
    heading "installing Postgres $PG from conda-forge"
    rm -rf "$folder"
    micromamba create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge "postgresql=$PG"
    # This Postgres was built with an older C library, which had this header.
    echo '#include <locale.h>' >"$folder/include/server/xlocale.h"
    chmod -R a+rX "$folder"
}

have cargo || fail "cargo is missing: install Rust"
packages=()
have cc || packages+=(gcc libc6-dev)
have patch || packages+=(patch)
have make || packages+=(make)
have pkg-config || packages+=(pkg-config)
compgen -G "${LIBCLANG_PATH:-/usr/lib/llvm*/lib}/libclang*.so*" >/dev/null || packages+=(libclang-dev)
! am_root || have sudo || packages+=(sudo)
[ ${#packages[@]} = 0 ] || need_package "a tool to build with" "${packages[@]}"
if am_root && ! id "$server_user" >/dev/null 2>&1; then
    useradd --system --user-group --home-dir /nonexistent --shell /usr/sbin/nologin "$server_user"
fi

named=${PG_CONFIG:-}
if ! find_postgres; then
    [ -z "$named" ] || fail "PG_CONFIG=$named is not a Postgres $PG with its headers, or you may not install into it"
    if [ "$PG" = "$default_major" ] || has_debian_server "$PG"; then
        need_package "Postgres $PG with its headers" "postgresql-$PG" "postgresql-server-dev-$PG"
        find_postgres || fail "there is still no Postgres $PG with its headers"
    else
        install_from_conda
    fi
fi

tests=$(cd "$(dirname "$("$PG_CONFIG" --pgxs)")/../test" && pwd)
mkdir -p "$target/setup"
{
    printf 'PG_CONFIG=%q\n' "$PG_CONFIG"
    printf 'pg_bindir=%q\n' "$("$PG_CONFIG" --bindir)"
    printf 'pg_regress=%q\n' "$tests/regress/pg_regress"
    printf 'pg_isolation_regress=%q\n' "$tests/isolation/pg_isolation_regress"
    printf 'install_with_sudo=%q\n' "$(is_writable "$PG_CONFIG" && echo no || echo yes)"
} >"$target/setup/$feature.env"
