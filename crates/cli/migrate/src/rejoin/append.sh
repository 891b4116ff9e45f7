# shellcheck shell=sh disable=SC2154
# Appends $text to $file, if that exists. This runs as root in the directory of another user, so it
# must not follow a link.
printf '%s' "$text" | dd of="$file" oflag=append,nofollow conv=notrunc,nocreat 2>/dev/null
