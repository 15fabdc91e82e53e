#!/usr/bin/env bash
# Tests the Debian packages that package.sh has made (G13). Checks both with lintian, and looks at the extension's files and
# dependencies. Then check-package-inside.sh installs, uses and removes the extension in a new Debian. With the folder of a
# release as argument, check-release-inside.sh then runs both packages there.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/chroot.sh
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

need lintian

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
while read -r older _; do
    wanted+=("$share/$extension--$older"{,"--$(project_version)"}.sql)
done < <(releases)
for picture in docs/images/*.png; do
    wanted+=("./usr/share/doc/$name/$picture")
done
for file in "${wanted[@]}"; do
    grep -qxF "$file" <<<"$contents" || fail "$file is missing in the package"
done
depends=$(dpkg-deb --field "$package" Depends)
for dependency in "postgresql-$PG" libc6; do
    [[ ", $depends" == *", $dependency (>= "[0-9]* ]] || fail "the package does not depend on a version of $dependency: $depends"
done
say "the package has the extension, and depends on $depends"

new_debian "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)"
# No package may start a server or create a cluster.
printf '#!/bin/sh\nexit 101\n' | as_root tee "$debian$service_policy" >/dev/null
as_root chmod +x "$debian$service_policy"
as_root mkdir -p "$debian/etc/postgresql-common"
say "create_main_cluster = false" | as_root tee "$debian/etc/postgresql-common/createcluster.conf" >/dev/null
# The new Debian has no security updates, so its own Postgres can be older than the package allows.
(begin_apt && cd "$debian/tmp" && apt-get "${apt[@]}" -q download "postgresql-$PG" "postgresql-client-$PG" libpq5)
server_files=("$debian"/tmp/*.deb)
install_inside "${server_files[@]#"$debian"}"
as_root cp "$package" "$root/scripts/release/check-package-inside.sh" "$debian/tmp/"
inside none /tmp/check-package-inside.sh "/tmp/$(basename "$package")" "$PG" "$(project_version)"
[ -n "$release" ] || exit 0

heading "both packages"
install_inside curl iproute2 systemd
cp "$console" scripts/release/check-release-inside.sh "$debian/tmp/"
inside none /tmp/check-release-inside.sh "$PG"
