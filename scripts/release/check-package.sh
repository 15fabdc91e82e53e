#!/usr/bin/env bash
# Tests the Debian package that package.sh has made (G13). Checks it with lintian, and looks at its files and dependencies.
# Then check-package-inside.sh installs, uses and removes it in a new Debian.
#
# debootstrap makes this Debian once, which takes some minutes. target/chroot/ keeps it as an archive. All processes in it
# end with this script. Needs root, or a sudo that asks no password.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
# shellcheck source=scripts/lib/packages.sh
. scripts/lib/packages.sh
load_setup

name=postgresql-$PG-sequential-inbox
package=$packages/${name}_$(debian_version)_$(dpkg --print-architecture).deb
[ -f "$package" ] || fail "$package is missing: make package"

grep -qx ID=debian /etc/os-release || fail "a Debian package is tested on Debian"
PATH=$PATH:/usr/sbin

as_root=()
if ! am_root; then
    sudo_works || fail "this needs root, or a sudo that asks no password"
    as_root=(sudo -n)
fi
need_command lintian lintian
need_command debootstrap debootstrap

heading "lintian"
hidden=()
if [ -z "${DEBEMAIL:-}" ]; then
    # The default address of package.sh does not exist.
    hidden=(--suppress-tags bogus-mail-host)
fi
lintian --allow-root --fail-on error,warning --tag-display-limit 0 \
    ${hidden[@]+"${hidden[@]}"} "$package"

heading "contents"
contents=$(dpkg-deb --fsys-tarfile "$package" | tar --list)
share=./usr/share/postgresql/$PG/extension
wanted=("./usr/lib/postgresql/$PG/lib/$extension.so" "$share/$extension.control"
    "$share/$extension--$(project_version).sql")
while IFS= read -r script; do
    wanted+=("$share/$(basename "$script")")
done < <(find sql -name "$extension--*.sql")
for file in "${wanted[@]}"; do
    grep -qxF "$file" <<<"$contents" || fail "$file is missing in the package"
done
depends=$(dpkg-deb --field "$package" Depends)
for dependency in "postgresql-$PG" libc6; do
    grep -qE "(^|, )$dependency( |,|$)" <<<"$depends" || fail "the package does not depend on $dependency: $depends"
done
say "the package has the extension, and depends on $depends"

suite=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
chroots=$target/chroot
archive=$chroots/$suite-pg$PG.tar
work=$chroots/pg$PG-$$
cleanup() { "${as_root[@]}" rm -rf --one-file-system "$work"; }
trap cleanup EXIT

# inside NETWORK COMMAND…: runs a command as root in the new Debian. NETWORK is none or host. All processes that the command
# starts end with it.
inside() {
    local own=(--mount --pid --fork --kill-child)
    [ "$1" = host ] || own+=(--net)
    shift
    # shellcheck disable=SC2016 # the inner shell's
    "${as_root[@]}" unshare "${own[@]}" sh -c '
        root=$1; shift
        mount -t proc proc "$root/proc" && mount -t tmpfs shm "$root/dev/shm" &&
            exec chroot "$root" /usr/bin/env -i LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
                PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"' sh "$work" "$@"
}

make_archive() {
    heading "making a Debian $suite with Postgres $PG, which takes some minutes"
    "${as_root[@]}" debootstrap --variant=minbase "$suite" "$work" >"$chroots/debootstrap.log" 2>&1 ||
        { tail -n 20 "$chroots/debootstrap.log"; fail "debootstrap failed"; }
    # No package may start a server or create a cluster.
    printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee "$work/usr/sbin/policy-rc.d" >/dev/null
    "${as_root[@]}" chmod +x "$work/usr/sbin/policy-rc.d"
    "${as_root[@]}" mkdir -p "$work/etc/postgresql-common"
    echo "create_main_cluster = false" |
        "${as_root[@]}" tee "$work/etc/postgresql-common/createcluster.conf" >/dev/null
    inside host apt-get install -q -y --no-install-recommends "postgresql-$PG"
    inside host apt-get clean
    "${as_root[@]}" tar --create --numeric-owner --one-file-system --directory="$work" \
        --file="$archive.part" .
    "${as_root[@]}" mv "$archive.part" "$archive"
    cleanup
}

mkdir -p "$chroots"
[ -f "$archive" ] || make_archive
mkdir "$work"
"${as_root[@]}" tar --extract --numeric-owner --directory="$work" --file="$archive"
"${as_root[@]}" cp "$package" "$root/scripts/release/check-package-inside.sh" "$work/tmp/"
inside none /tmp/check-package-inside.sh "/tmp/$(basename "$package")" "$PG" "$(project_version)"
