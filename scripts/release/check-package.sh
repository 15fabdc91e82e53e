#!/usr/bin/env bash
# Tests the Debian packages that package.sh has made (G13). Checks both with lintian, and looks at the extension's files and
# dependencies. Then check-package-inside.sh installs, uses and removes the extension in a new Debian. With the folder of a
# release as argument, check-release-inside.sh then runs both packages and the Python wheel there.
#
# debootstrap makes this Debian once, which takes some minutes. target/chroot/ keeps it as an archive. All processes in it
# end with this script. Needs root, or a sudo that asks no password.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
# shellcheck source=scripts/lib/packages.sh
. scripts/lib/packages.sh
load_setup

name=postgresql-$PG-sequential-inbox
release=${1:-}
suffix=_$(debian_version)_$(dpkg --print-architecture).deb
package=${release:-$packages}/$name$suffix
console=${release:-$packages}/sequential-inbox-console$suffix
for file in "$package" "$console"; do
    [ -f "$file" ] || fail "$file is missing: make package"
done

grep -qx ID=debian /etc/os-release || fail "a Debian package is tested on Debian"

am_root || sudo_works || fail "this needs root, or a sudo that asks no password"
need lintian debootstrap

heading "lintian"
hidden=()
if [ -z "${DEBEMAIL:-}" ]; then
    # The default address of package.sh does not exist.
    hidden=(--suppress-tags bogus-mail-host)
fi
lintian --allow-root --fail-on error,warning --tag-display-limit 0 \
    ${hidden[@]+"${hidden[@]}"} "$package" "$console"

heading "contents"
contents=$(dpkg-deb --fsys-tarfile "$package" | tar --list)
share=./usr/share/postgresql/$PG/extension
wanted=("./usr/lib/postgresql/$PG/lib/$extension.so" "$share/$extension.control"
    "$share/$extension--$(project_version).sql")
while IFS= read -r script; do
    wanted+=("$share/$(basename "$script")")
done < <(find sql -name "$extension--*.sql")
for picture in docs/images/*.png; do
    wanted+=("./usr/share/doc/$name/$picture")
done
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
cleanup() { as_root rm -rf --one-file-system "$work"; }
trap cleanup EXIT

# inside NETWORK COMMAND…: runs a command as root in the new Debian. NETWORK is none or host. All processes that the command
# starts end with it.
inside() {
    local own=(--mount --pid --fork --kill-child)
    [ "$1" = host ] || own+=(--net)
    shift
    # shellcheck disable=SC2016 # the inner shell's
    as_root unshare "${own[@]}" sh -c '
        root=$1; shift
        mount -t proc proc "$root/proc" && mount -t tmpfs shm "$root/dev/shm" &&
            exec chroot "$root" /usr/bin/env -i LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
                PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"' sh "$work" "$@"
}

make_archive() {
    heading "making a Debian $suite with Postgres $PG, which takes some minutes"
    as_root debootstrap --variant=minbase "$suite" "$work" >"$chroots/debootstrap.log" 2>&1 ||
        { tail -n 20 "$chroots/debootstrap.log"; fail "debootstrap failed"; }
    # No package may start a server or create a cluster.
    printf '#!/bin/sh\nexit 101\n' | as_root tee "$work/usr/sbin/policy-rc.d" >/dev/null
    as_root chmod +x "$work/usr/sbin/policy-rc.d"
    as_root mkdir -p "$work/etc/postgresql-common"
    echo "create_main_cluster = false" |
        as_root tee "$work/etc/postgresql-common/createcluster.conf" >/dev/null
    inside host apt-get install -q -y --no-install-recommends "postgresql-$PG"
    inside host apt-get clean
    as_root tar --create --numeric-owner --one-file-system --directory="$work" \
        --file="$archive.part" .
    as_root mv "$archive.part" "$archive"
    cleanup
}

mkdir -p "$chroots"
[ -f "$archive" ] || make_archive
mkdir "$work"
as_root tar --extract --numeric-owner --directory="$work" --file="$archive"
as_root cp "$package" "$root/scripts/release/check-package-inside.sh" "$work/tmp/"
inside none /tmp/check-package-inside.sh "/tmp/$(basename "$package")" "$PG" "$(project_version)"
[ -n "$release" ] || exit 0

heading "both packages and the wheel"
need pip
inside host apt-get install -q -y --no-install-recommends python3-venv curl iproute2 systemd >/dev/null
cp "$console" scripts/release/check-release-inside.sh examples/{setup.sql,python/worker.py} "$work/tmp/"
pip download --quiet --disable-pip-version-check --only-binary=:all: --dest "$work/tmp/wheels" \
    --python-version "$(inside none python3 -c 'import platform; print(platform.python_version())')" "$release"/*.whl
inside none /tmp/check-release-inside.sh "$PG"
