# Sourced by packages.sh: gets Debian packages, and changes as little of the system as it can.
# shellcheck disable=SC2154 # common.sh sets these

# Debian asks this program whether a package may start its service.
service_policy=/usr/sbin/policy-rc.d

# Whether somebody can be asked, and should be: root's machine is usually a container.
must_ask() { ! am_root && [ "$HAS_TERMINAL" = yes ]; }

# Takes the lock, because scripts/test.sh runs several steps at once. Fills the array `apt` with options for lists of
# packages of our own, so that nothing needs root before the user has agreed.
begin_apt() {
    have apt-get || return
    apt_dir=$(private_dir)/apt || return
    mkdir -p "$apt_dir/lists/partial"
    exec 9>"$apt_dir/lock"
    flock 9
    apt=(-q -o "Dir::State::Lists=$apt_dir/lists" -o "Dir::Cache::pkgcache=$apt_dir/cache" -o Dir::Cache::srcpkgcache=
        -o "Dir::Etc::Preferences=$apt_dir/pins")
    cat /etc/apt/preferences >"$apt_dir/pins" 2>/dev/null || true
    [ -z "$(find "$apt_dir" -maxdepth 1 -name updated -mmin -60)" ] || return 0
    apt-get "${apt[@]}" -q --error-on=any update && touch "$apt_dir/updated" || say "some lists of packages are missing" >&2
}

installed_version() { dpkg-query --show --showformat='${Version}' "$1" 2>/dev/null; }

# first_offered PACKAGE…: prints the first of them that apt can install.
first_offered() (
    begin_apt >&2 || exit
    for name; do
        ! plan "$name" &>/dev/null || { say "$name" && exit; }
    done
    false
)

# plan PACKAGE…: prints "NAME NEW_VERSION" for each new package, and "NAME NEW_VERSION OLD_VERSION" for each upgrade.
plan() {
    apt-get "${apt[@]}" install --simulate --no-install-recommends --no-remove "$@" |
        sed -En 's/^Inst (\S+) (\[(\S+)\] )?\((\S+) .*/\1 \4 \3/p'
}

# avoid_upgrades PACKAGE…: apt takes the newest version of a package, and then upgrades the installed ones that are built
# from the same source. This pins each such source to its installed version, if the archive still has that.
avoid_upgrades() {
    local name old before
    while read -r name _ old; do
        [ -n "$old" ] || continue
        before=$(<"$apt_dir/pins")
        dpkg-query --show --showformat='\nPackage: src:${source:Package}\nPin: version ${Version}\nPin-Priority: 990\n' \
            "$name" >>"$apt_dir/pins"
        plan "$@" &>/dev/null || say "$before" >"$apt_dir/pins"
    done <<<"$(plan "$@")"
}

# Prints the links and files that start a service at boot.
enabled_services() {
    {
        find /etc/systemd -type l ! -lname /dev/null
        find /etc/rc[2-5S].d -name 'S[0-9][0-9]*' -printf 'init.d/%f\n' | sed 's|/S..|/|'
        grep -lx auto /etc/postgresql/*/*/start.conf
    } 2>/dev/null | sort -u || true
}

# disable_services_since LIST: also those of dependencies, such as Erlang's epmd.socket.
disable_services_since() {
    local entry
    comm -13 <(say "$1") <(enabled_services) | while read -r entry; do
        say "disabling $entry"
        case $entry in
        init.d/*) as_root update-rc.d "${entry#*/}" disable ;;
        */start.conf) as_root sed -i 's/^auto$/manual/' "$entry" ;;
        *) as_root rm -f "$entry" ;;
        esac
    done
}

# install_packages PACKAGE…: no service is started, now or at the next boot, because the tests start their own.
install_packages() (
    am_root || sudo_works || { must_ask && have sudo; } || exit
    begin_apt || exit
    avoid_upgrades "$@"
    changes=$(plan "$@") || exit
    list=$(
        heading "installing $*"
        awk 'NF == 2 { printf "%s ", $1 } END { print "" }' <<<"$changes" | fold --spaces --width=120
        awk 'NF == 3 { print "This needs an upgrade of " $1 " from " $3 " to " $2 "." }' <<<"$changes"
    )
    if must_ask; then
        printf '%s\nInstall these packages with sudo? [y/N] ' "$list" >/dev/tty
        read -r answer </dev/tty && [[ $answer == [yY]* ]] || exit
    else
        say "$list"
    fi

    enabled=$(enabled_services)
    own_policy=
    trap 'disable_services_since "$enabled"; [ -z "$own_policy" ] || as_root rm -f "$own_policy"' EXIT
    if [ ! -e "$service_policy" ]; then
        own_policy=$service_policy
        printf '#!/bin/sh\nexit 101\n' >"$apt_dir/policy"
        as_root install --mode=755 "$apt_dir/policy" "$service_policy" || exit
    fi
    as_root env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get "${apt[@]}" -q -o DPkg::Lock::Timeout=300 \
        -o Dpkg::Use-Pty=0 install --yes --no-install-recommends --no-remove "$@" </dev/null >"$apt_dir/log" ||
        { tail -n 20 "$apt_dir/log" && false; }
)

# unpack_package PACKAGE FOLDER: needs no root, and installs nothing. Takes the version of the installed server, or else the
# oldest one, because a library that was built with newer headers can need functions that the server lacks.
unpack_package() (
    begin_apt || exit
    say "unpacking $1 into $2"
    folder=$(mktemp -d)
    trap 'rm -rf "$folder"' EXIT
    cd "$folder" || exit
    oldest=$(apt-cache "${apt[@]}" madison "$1" | awk '/ Packages$/ { version = $3 } END { print version }')
    apt-get "${apt[@]}" download "$1=$(installed_version "postgresql-$PG")" &>log ||
        apt-get "${apt[@]}" download "$1=$oldest" &>log || { cat log >&2 && exit 1; }
    dpkg-deb --extract ./*.deb "$2"
)
