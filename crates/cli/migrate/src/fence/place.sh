# shellcheck shell=sh disable=SC2154
# Writes $text to $file, unless that exists. Then prints the file's content.
set -e
if [ ! -e "$file" ]; then
    draft=$file.$$
    trap 'rm -f "$draft"' EXIT
    (set -C && umask 022 && printf '%s' "$text" >"$draft")
    sync "$draft" 2>/dev/null || sync
    # `ln` publishes the whole file in one step, and fails if another move has been quicker.
    ln "$draft" "$file" || [ -e "$file" ]
    sync "$(dirname "$file")" 2>/dev/null || sync
fi
cat "$file"
