# What the shell scripts here share. They run in an empty folder, and their standard input is a terminal.
# The topics `sample` and `ledger` have one record each, and are only read.
set -eu

# exits CODE COMMAND...: run the command, with its output in the file `out`, and expect this exit code.
exits() {
    expected=$1 code=0
    shift
    "$@" >out || code=$?
    [ "$code" = "$expected" ] || { cat out; echo "FAILED: exit code $code instead of $expected: $*"; exit 1; }
}

# eventually CODE COMMAND...: the same, but the command is repeated for a minute.
eventually() {
    deadline=$(($(date +%s) + 60))
    until (exits "$@") >last; do
        [ "$(date +%s)" -lt "$deadline" ] || { cat last; exit 1; }
        sleep 2
    done
}

# printed TEXT: the last command has printed exactly this.
printed() {
    [ "$(cat out)" = "$1" ] || { cat out; echo "FAILED: the output is not: $1"; exit 1; }
}

# shows PATTERN: a line of its output matches.
shows() {
    grep -Eq -- "$1" out || { cat out; echo "FAILED: the output lacks: $1"; exit 1; }
}
