# Sourced, after common.sh, by scripts that copy the installed Postgres, so that tests never write into it.
# shellcheck disable=SC2154 # common.sh sets these

. scripts/lib/packages.sh

has_headers() { [ -f "$("$1" --includedir-server)/postgres.h" ]; }

# copy_postgres FOLDER: copies installed_pg_config's Postgres without this extension, unless the copy is up to date.
# Postgres finds its folders relative to its programs, so the copy keeps their paths below FOLDER.
copy_postgres() {
    local option folder folders=() state
    for option in --bindir --pkglibdir --sharedir --includedir-server; do
        folder=$("$installed_pg_config" "$option")
        [ ! -d "$folder" ] || folders+=("${folder#/}/.")
    done
    state=$(cd / && find "${folders[@]}" ! -type d ! -name "${extension}[.-]*" -printf '%p %s %T@\n' | sort | sha256sum)
    [ "$state" != "$(cat "$1/copied" 2>/dev/null)" ] || [ ! -x "$1/${folders[0]}/postgres" ] || return 0
    rm -rf "$1"
    mkdir -p "$1"
    tar --create --directory=/ --exclude="${extension}[.-]*" "${folders[@]}" | tar --extract --no-same-owner --directory="$1"
    # To install this package would upgrade the server to the same version, and bring a C compiler and LLVM with it.
    has_headers "$installed_pg_config" || unpack_package "postgresql-server-dev-$PG" "$1" ||
        fail "the headers of Postgres $PG are missing: install postgresql-server-dev-$PG"
    chmod -R u+w,a+rX "$1"
    say "$state" >"$1/copied"
}

# pg_config_in FOLDER: prints the pg_config of a copy.
pg_config_in() { say "$1$("$installed_pg_config" --bindir)/pg_config"; }

# stays_in FOLDER PG_CONFIG: whether that Postgres has its extensions there. A copy of conda-forge's still uses the folders
# of the original.
stays_in() { [[ $("$2" --pkglibdir) == "$1"/* && $("$2" --sharedir) == "$1"/* ]]; }
