#!/usr/bin/env bash
# Makes the Debian package for Postgres PG with debhelper, in target/package/. The files in packaging/debian/ are the same
# for all versions. This script adds the version.
#
# DEBFULLNAME and DEBEMAIL name the maintainer. The default is an address that does not exist.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
# shellcheck source=scripts/lib/packages.sh
. scripts/lib/packages.sh
load_setup

[ "$pg_bindir" = "/usr/lib/postgresql/$PG/bin" ] ||
    fail "the package needs the paths of Debian's Postgres $PG, but make setup has found $pg_bindir"
need_command dpkg-buildpackage dpkg-dev
need_command dh debhelper

name=postgresql-$PG-sequential-inbox
version=$(debian_version)
staging=$packages/deb-$PG
build=$staging/build
rm -rf "$staging" "$packages/$name"_*.deb
mkdir -p "$build/doc/docs"

scripts/install-extension.sh release "$build"

heading "packaging $name $version"
cp -R packaging/debian "$build/debian"
for file in install docs lintian-overrides; do
    mv "$build/debian/$file" "$build/debian/$name.$file"
done
maintainer="${DEBFULLNAME:-The sequential_inbox authors} <${DEBEMAIL:-authors@sequential-inbox.invalid}>"
control=$(<"$build/debian/control.in")
control=${control//@PG@/"$PG"}
printf '%s\n' "${control//@MAINTAINER@/"$maintainer"}" >"$build/debian/control"
rm "$build/debian/control.in"

# The date of the commit makes builds reproducible.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
cat >"$build/debian/changelog" <<END
sequential-inbox ($version) unstable; urgency=medium

  * Release $(project_version). The project's changelog lists the changes.

 -- $maintainer  $(date --utc --date="@$SOURCE_DATE_EPOCH" --rfc-email)
END

cp README.md CONTRIBUTING.md "$build/doc/"
cp docs/*.md "$build/doc/docs/"
cp CHANGELOG.md "$build/"
cargo metadata --format-version 1 --no-default-features --features "$feature" \
    --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" |
    scripts/release/third-party-licences.py "$extension" >"$build/doc/third-party-licences.txt"

# There is no package for debugging information, because the release profile has none. Build dependencies are not checked,
# because Debian does not know this cargo.
(cd "$build" && DEB_BUILD_OPTIONS=noautodbgsym dpkg-buildpackage --build=binary --no-sign --no-check-builddeps)
mv "$staging/$name"_*.deb "$packages/"
say "$packages/$(basename "$packages/$name"_*.deb)"
