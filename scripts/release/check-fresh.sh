#!/usr/bin/env bash
# Runs `make demo` and `make test` as a new user does: in a clone of the last commit, on a minimal Debian that has only git,
# make and Rust. A machine that has run them before cannot show that the set-up lacks a package.
#
#     scripts/release/check-fresh.sh [SUITE…]    by default Debian 12 and 13

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/chroot.sh

# Behind a proxy with its own certificate, downloads only work if the new system trusts what this one trusts.
own_certificates=/usr/local/share/ca-certificates

[ $# != 0 ] || set -- bookworm trixie
for suite; do
    new_debian "$suite"
    [ ! -d $own_certificates ] || as_root cp --recursive --parents $own_certificates "$debian"
    install_inside git make ca-certificates
    as_root cp --recursive "$(rustc --print sysroot)"/{bin,lib} "$debian/usr/local"
    git bundle create --quiet "$debian/tmp/bundle" HEAD
    inside none git -c advice.detachedHead=false clone --quiet /tmp/bundle "/root/$extension"
    for goal in demo test; do
        heading "make $goal on Debian $suite"
        inside host env --chdir="/root/$extension" make "$goal"
    done
    say "make demo and make test work on a new Debian $suite"
done
