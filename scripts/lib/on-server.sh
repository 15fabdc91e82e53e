# Sourced, after common.sh, by scripts that need a server. They use the one that PGHOST, PGPORT and PGUSER (a superuser)
# name. Without PGHOST, the script starts again on a throwaway cluster. The array `cluster_options` can have options for it.
# shellcheck shell=bash
# shellcheck disable=SC2154 # common.sh sets these

if [ -z "${PGHOST:-}" ]; then
    load_setup
    cargo build --quiet "${other_crates[@]}" --bin throwaway-cluster
    exec "$target/debug/throwaway-cluster" run --no-fsync \
        ${cluster_options[@]+"${cluster_options[@]}"} -- "$this_script" "$@"
fi

if [ -f "$target/setup/$feature.env" ]; then
    load_setup
    PATH=$pg_bindir:$PATH
fi

# on_database DATABASE OPTION…: runs psql, which ends at the first error.
on_database() {
    local database=$1
    shift
    psql --no-psqlrc --quiet --set=ON_ERROR_STOP=1 --dbname="$database" "$@"
}
