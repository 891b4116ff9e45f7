# shellcheck shell=sh disable=SC2154
# Writes $text to $file, unless that exists. Then prints the file's content.
set -eC
if [ ! -e "$file" ]; then
    umask 022
    printf '%s' "$text" >"$file" || [ -s "$file" ] || { rm -f "$file"; exit 1; }
    sync "$file" "$(dirname "$file")" 2>/dev/null || sync
fi
cat "$file"
