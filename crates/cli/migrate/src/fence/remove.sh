# shellcheck shell=sh disable=SC2154
# Deletes $file if it contains $mark.
set -e
# A directory that is missing or unreadable must not be taken for one without a fence.
ls "$(dirname "$file")" >/dev/null
if [ -e "$file" ] && grep -qF -- "$mark" "$file"; then
    rm "$file"
    sync "$(dirname "$file")" 2>/dev/null || sync
fi
