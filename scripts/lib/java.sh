# Sourced, after common.sh, by scripts that build with Maven.
# shellcheck disable=SC2154 # common.sh sets these

. scripts/lib/packages.sh

# shellcheck disable=SC2034 # the other scripts use it
copy_jars=org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies

small_jvm='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'

run_maven() { MAVEN_OPTS="$small_jvm ${MAVEN_OPTS:-}" mvn --batch-mode "$@"; }
maven() { run_maven --quiet "$@"; }
# It is not quiet, because scripts/test.sh counts the tests in Surefire's last line.
maven_test() { run_maven --no-transfer-progress test "$@"; }

# build_in FOLDER FUNCTION SOURCE…: copies the sources into a new FOLDER and runs FUNCTION there, unless they are
# unchanged. It waits for a concurrent call, and prints only to the standard error.
build_in() {
    local folder=$1 function=$2 sums
    shift 2
    mkdir -p "$(dirname "$folder")"
    {
        flock 9
        sums=$(find "$this_script" "$@" -type f -exec sha256sum {} + | cut -d' ' -f1 | sort)
        [ "$sums" != "$(cat "$folder/sums" 2>/dev/null)" ] || return 0
        need javac mvn
        rm -rf "$folder"
        mkdir "$folder"
        cp --recursive --parents "$@" "$folder"
        (
            cd "$folder" || exit
            "$function"
        )
        say "$sums" >"$folder/sums"
    } 9>"$folder.lock" >&2
}
