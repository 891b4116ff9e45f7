# shellcheck shell=sh disable=SC2154
# Deletes $file if it contains $mark.
set -e
ls "$(dirname "$file")" >/dev/null
if [ -e "$file" ] && grep -qF -- "$mark" "$file"; then
    rm "$file"
fi
