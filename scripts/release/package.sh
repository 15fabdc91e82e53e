#!/usr/bin/env bash
# Makes Debian packages with debhelper, in target/package/.
#
#     scripts/release/package.sh               both
#     scripts/release/package.sh extension     the extension for Postgres PG
#     scripts/release/package.sh console       the console
#
# packaging/debian/ describes the extension's package, and packaging/console/ what differs for the console's. They are the
# same for all versions. This script adds the version.
#
# DEBFULLNAME and DEBEMAIL name the maintainer. The default is an address that does not exist.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh

version=$(debian_version)
maintainer="${DEBFULLNAME:-The sequential_inbox authors} <${DEBEMAIL:-authors@sequential-inbox.invalid}>"

# The date of the commit makes packages reproducible. Cargo does not get it, or each commit would recompile its C code.
epoch=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}

# begin NAME: starts a package. Its files go into $build/usr.
begin() {
    need dpkg-buildpackage dh
    name=$1
    staging=$packages/deb-$name
    build=$staging/build
    rm -rf "$staging" "$packages/$name"_*.deb
    mkdir -p "$build/doc"
    cp -R packaging/debian "$build/debian"
}

# finish OPTION…: adds the documentation, and the licences for the crate that these options of cargo select. Then makes
# the package.
finish() {
    heading "packaging $name $version"
    local file control
    for file in install docs lintian-overrides default service; do
        [ ! -f "$build/debian/$file" ] || mv "$build/debian/$file" "$build/debian/$name.$file"
    done
    control=$(<"$build/debian/control.in")
    control=${control//@PG@/"$PG"}
    printf '%s\n' "${control//@MAINTAINER@/"$maintainer"}" >"$build/debian/control"
    rm "$build/debian/control.in"
    cat >"$build/debian/changelog" <<END
sequential-inbox ($version) unstable; urgency=medium

  * Release $(project_version). The project's changelog lists the changes.

 -- $maintainer  $(date --utc --date="@$epoch" --rfc-email)
END

    cp --parents README.md CONTRIBUTING.md docs/*.md docs/images/* sql/*.md tests/conformance/clients.md \
        {bench,sdk/*}/README.md "$build/doc/"
    cp CHANGELOG.md "$build/"
    scripts/release/third-party-licences.py "$@" >"$build/doc/third-party-licences.txt"

    # There is no package for debugging information, because the release profile has none. Build dependencies are not
    # checked, because Debian does not know this cargo.
    (cd "$build" && SOURCE_DATE_EPOCH=$epoch DEB_BUILD_OPTIONS=noautodbgsym \
        dpkg-buildpackage --build=binary --no-sign --no-check-builddeps)
    mv "$staging/$name"_*.deb "$packages/"
    say "$packages/$(basename "$packages/$name"_*.deb)"
}

package_extension() {
    load_setup
    is_debians_postgres ||
        fail "the package needs the paths of Debian's Postgres $PG, but make setup has found $installed_pg_config"
    begin "postgresql-$PG-sequential-inbox"
    # A server that is older than the headers can lack functions that the library needs, and then cannot preload it.
    local minor
    minor=$(sed -En 's/^#define PG_VERSION "([0-9.]+).*/\1/p' "$("$PG_CONFIG" --includedir-server)/pg_config.h")
    sed --in-place "s/@MINOR@/$minor/" "$build/debian/control.in"
    scripts/install-extension.sh release "$build"
    finish "${extension_crate[@]}"
}

package_console() {
    need help2man
    begin sequential-inbox-console
    cp packaging/console/* "$build/debian/"
    heading "building the console"
    cargo build --release --package "$name"
    install -D "$target/release/$name" "$build/usr/bin/$name"
    mkdir -p "$build/usr/share/man/man1"
    SOURCE_DATE_EPOCH=$epoch help2man --no-info --name="show and repair what is stuck in an inbox" \
        --output="$build/usr/share/man/man1/$name.1" "$build/usr/bin/$name"
    finish --package "$name"
}

case ${1:-both} in
extension) package_extension ;;
console) package_console ;;
both)
    package_extension
    package_console
    ;;
*) fail "expected extension or console, not '$1'" ;;
esac
