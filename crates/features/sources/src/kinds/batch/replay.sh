#!/bin/sh
# Replaces a scheduler's command in tests. Prints the first NAME.output file next to the link whose
# first line is a pattern that matches the command line.
for file in "${0%/*}"/*.output; do
    read -r pattern <"$file"
    case "${0##*/} $*" in
    $pattern) exec tail -n +2 "$file" ;;
    esac
done
echo "invalid option" >&2
exit 1
