# Sourced, after common.sh, by scripts that need a server. They use the one that PGHOST, PGPORT and PGUSER (a superuser)
# name. Without PGHOST, the script starts again on a throwaway cluster. The array `cluster_options` can have options for it.
# shellcheck disable=SC2154 # common.sh sets these

if [ -z "${PGHOST:-}" ]; then
    load_setup
    build_programs throwaway-cluster
    exec "$target/debug/throwaway-cluster" run --no-fsync \
        ${cluster_options[@]+"${cluster_options[@]}"} -- "$this_script" "$@"
fi

if [ -f "$target/setup/$feature.env" ]; then
    load_setup
    PATH=$pg_bindir:$PATH
fi
