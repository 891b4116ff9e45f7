# shellcheck shell=sh disable=SC2154
# Prints the content of $file, or nothing if its directory does not contain it.
set -e
# A directory that is missing or unreadable must not be taken for one without a fence.
ls "$(dirname "$file")" >/dev/null
if [ -e "$file" ]; then
    cat "$file"
fi
