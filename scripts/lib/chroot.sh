# Sourced, after common.sh, by scripts that test in a new, minimal Debian. Needs root, or a sudo that asks no password.
# shellcheck disable=SC2154 # common.sh sets these

. scripts/lib/packages.sh

debian=$target/chroot/root-$$

remove_debian() { as_root rm -rf --one-file-system "$debian"; }

# new_debian SUITE: puts it into the folder $debian, until the script ends. An archive of it is kept for a day: later, the
# packages in its lists may be gone.
new_debian() {
    local archive=$target/chroot/$1.tar log=$target/chroot/$1.log
    am_root || sudo_works || fail "this needs root, or a sudo that asks no password"
    trap remove_debian EXIT
    remove_debian
    mkdir -p "$target/chroot"
    as_root mkdir --mode=755 "$debian"
    if [ -n "$(find "$archive" -mtime -1 2>/dev/null)" ]; then
        as_root tar --extract --numeric-owner --directory="$debian" --file="$archive"
        return
    fi
    need debootstrap
    heading "making a minimal Debian $1"
    as_root debootstrap --variant=minbase "$1" "$debian" &>"$log" || fail "debootstrap failed: $(tail -n 20 "$log")"
    say "127.0.0.1 localhost $HOSTNAME" | as_root tee "$debian/etc/hosts" >/dev/null
    as_root tar --create --numeric-owner --one-file-system --directory="$debian" --file="$archive.$$" .
    as_root mv "$archive.$$" "$archive"
}

# inside NETWORK [NAME=VALUE…] COMMAND…: runs a command there as root. NETWORK is none or host. All processes that the
# command starts end with it.
inside() {
    local own=(--mount --pid --fork --kill-child)
    [ "$1" = host ] || own+=(--net)
    shift
    # shellcheck disable=SC2016 # the inner shell's
    as_root unshare "${own[@]}" sh -c '
        root=$1; shift
        mount -t proc proc "$root/proc" && mount -t tmpfs shm "$root/dev/shm" &&
            exec chroot "$root" /usr/bin/env -i HOME=/root LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
                PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$@"' sh "$debian" "$@" </dev/null
}

# install_inside PACKAGE…
install_inside() { inside host apt-get install -qq --no-install-recommends -o Dpkg::Use-Pty=0 "$@" >/dev/null; }
