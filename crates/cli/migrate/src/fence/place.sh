# shellcheck shell=sh disable=SC2154
# Writes $text to $file, unless that exists. Then prints the file's content.
set -e
if [ ! -e "$file" ]; then
    # A link appears complete, and fails if another move has been quicker.
    draft=$file.$$
    trap 'rm -f "$draft"' EXIT
    (set -C && umask 022 && printf '%s' "$text" >"$draft")
    ln "$draft" "$file" || [ -e "$file" ]
    sync "$file" "$(dirname "$file")" 2>/dev/null || sync
fi
cat "$file"
