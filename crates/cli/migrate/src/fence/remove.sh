# shellcheck shell=sh disable=SC2154
# Deletes $file if it contains $mark, or is empty because writing it was interrupted.
set -e
ls "$(dirname "$file")" >/dev/null
if [ -e "$file" ] && { [ ! -s "$file" ] || grep -qF -- "$mark" "$file"; }; then
    rm "$file"
fi
