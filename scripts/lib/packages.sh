# Sourced, after common.sh, by scripts that need Debian packages or cargo tools, and by those that make a release.
# shellcheck shell=bash
# shellcheck disable=SC2154 # common.sh sets these

# Finished packages go here.
# shellcheck disable=SC2034 # the other scripts use it
packages=$target/package

# Debian asks this program whether a package may start its service.
service_policy=/usr/sbin/policy-rc.d

# install_packages PACKAGE…: fails without root and without a sudo that asks no password. No service is started, now or at
# the next boot, because the tests start their own.
install_packages() (
    have apt-get || exit 1
    sudo=()
    if ! am_root; then
        sudo_works || exit 1
        sudo=(sudo -n)
    fi
    # scripts/test.sh runs several steps at once, and `apt-get update` does not wait for its own lock.
    mkdir -p "$target"
    exec 9>"$target/apt.lock"
    flock 9
    heading "installing $*"
    if [ ! -e "$service_policy" ]; then
        trap '${sudo[@]+"${sudo[@]}"} rm -f "$service_policy"' EXIT
        printf '#!/bin/sh\nexit 101\n' |
            ${sudo[@]+"${sudo[@]}"} tee "$service_policy" >/dev/null
        ${sudo[@]+"${sudo[@]}"} chmod 755 "$service_policy"
    fi
    apt=(${sudo[@]+"${sudo[@]}"} env DEBIAN_FRONTEND=noninteractive apt-get -q
        -o DPkg::Lock::Timeout=300)
    "${apt[@]}" update || exit
    "${apt[@]}" install -y --no-install-recommends "$@" || exit
    for package in "$@"; do
        if [ -e "/etc/init.d/$package" ]; then
            ${sudo[@]+"${sudo[@]}"} update-rc.d "$package" disable
        fi
        if have systemctl && [ -e "/lib/systemd/system/$package.service" ]; then
            ${sudo[@]+"${sudo[@]}"} systemctl disable "$package"
        fi
    done
)

# need_package NAME PACKAGE…: installs the packages, or fails with their names.
need_package() {
    local name=$1
    shift
    install_packages "$@" || fail "$name is missing: install the Debian packages $*"
}

# need_command COMMAND PACKAGE: installs the package if there is no such command.
need_command() { have "$1" || need_package "$1" "$2"; }

# Installs Node with npm, if it is missing.
need_npm() { { have node && have npm; } || need_package "Node with npm" nodejs npm; }

# make_venv FOLDER: makes an environment for Python packages.
make_venv() {
    python3 -c 'import ensurepip, venv' 2>/dev/null || need_package "Python with venv" python3 python3-venv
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
