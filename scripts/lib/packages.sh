# Sourced, after common.sh, by scripts that need Debian packages or cargo tools, and by those that make a release.
# shellcheck shell=bash
# shellcheck disable=SC2154 # common.sh sets these

# Finished packages go here.
# shellcheck disable=SC2034 # the other scripts use it
packages=$target/package

. scripts/lib/apt.sh

# packages_for NAME: prints the Debian packages of this tool, if it is missing. Most are named like their command.
packages_for() {
    local jars=/usr/share/java
    case $1 in
    cc) have cc || say gcc libc6-dev ;;
    chromium) have chromedriver || say chromium chromium-driver ;;
    dh) have dh || say debhelper ;;
    dpkg-buildpackage) have dpkg-buildpackage || say dpkg-dev ;;
    javac) have javac || say default-jdk-headless ;;
    jdbc)
        [ -f $jars/postgresql.jar ] && [ -f $jars/HikariCP.jar ] && [ -f $jars/slf4j-api.jar ] ||
            say libpostgresql-jdbc-java libhikaricp-java libslf4j-java
        ;;
    libclang) compgen -G "${LIBCLANG_PATH:-/usr/lib/llvm*/lib}/libclang*.so*" >/dev/null || say libclang-dev ;;
    mvn) have mvn || say maven ;;
    npm) { have node && have npm; } || say nodejs npm ;;
    pgxn) have pgxn || say pgxnclient ;;
    pip) have pip || say python3-pip ;;
    promtool) have promtool || say prometheus ;;
    rabbitmq) [ -x "${RABBITMQ_SERVER:-/usr/lib/rabbitmq/bin/rabbitmq-server}" ] || say rabbitmq-server ;;
    venv) python3 -c 'import ensurepip, venv' 2>/dev/null || say python3 python3-venv ;;
    *) have "$1" || say "$1" ;;
    esac
}

# need NAME…: installs those of these tools that are missing, or fails with the names of their packages.
need() {
    local name missing
    read -ra missing <<<"$(for name; do packages_for "$name"; done | xargs)"
    [ ${#missing[@]} = 0 ] || install_packages "${missing[@]}" || fail "install the Debian packages ${missing[*]}"
}

# need_extension NAME PACKAGE: unpacks another extension into the private Postgres. Debian has them only for its own.
need_extension() {
    [ ! -f "$("$PG_CONFIG" --sharedir)/extension/$1.control" ] || return 0
    is_debians_postgres && unpack_package "$2" "${pg_bindir%/usr/lib/*}" ||
        fail "$1 is not installed in the Postgres of $installed_pg_config"
}

# make_venv FOLDER: makes an environment for Python packages.
make_venv() {
    need venv
    python3 -m venv "$1"
}

# need_cargo_tool NAME VERSION: installs exactly this version into target/tools, if it is missing.
need_cargo_tool() {
    [[ " $(cargo "${1#cargo-}" --version 2>/dev/null) " == *" $2 "* ]] && return
    heading "installing $1 $2, which takes some minutes"
    cargo install --locked "$1" --version "=$2" --root "$target/tools"
}

# Prints the version as Debian writes it: 1.0-rc1 becomes 1.0~rc1, which is older than 1.0.
debian_version() {
    local version
    version=$(project_version)
    printf '%s-1\n' "${version/-/\~}"
}
