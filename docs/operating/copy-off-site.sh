#!/bin/sh
# Copies the directory of the backups to the rclone remote `off-site`. Name this file in `backup.copy_program`.
# The copy restores at every moment: a file arrives before those that refer to it, and nothing leaves before all has arrived.
set -eu
export LC_ALL=C
# The user of the node has no home directory for the settings of rclone.
[ ! -e /etc/rivven/rclone.conf ] || export RCLONE_CONFIG="${RCLONE_CONFIG:-/etc/rivven/rclone.conf}"
days=30
current=off-site:current
removed=off-site:removed/$(date -u +%F)
lists=$(mktemp -d)
trap 'rm -r "$lists"' EXIT

# Writes the files of $1 to the list $2, and with their sizes and times to $2.dated.
list() {
  rclone lsf -R --files-only --format stp "$1" --exclude '*-partial' --exclude '*.tmp' --exclude '*.new' --exclude '*lock' \
    >"$lists/$2.dated"
  sort -o "$lists/$2.dated" "$lists/$2.dated"
  cut -d ';' -f 3- "$lists/$2.dated" | sort >"$lists/$2"
}

# Runs rclone on the files that standard input names.
each() {
  cat >"$lists/chosen"
  [ ! -s "$lists/chosen" ] || rclone "$@" --files-from-raw "$lists/chosen" --local-no-check-updated
}

rclone mkdir "$current"
list "$current" there
list "$1" here
[ -s "$lists/here" ] || { echo "$1 has no backup" >&2; exit 1; }

# Files that are replaced or deleted stay for some days, so that a mistake on this site does not empty the other. They are
# copied, because `--backup-dir` would take a file away before its successor has arrived.
comm -23 "$lists/there.dated" "$lists/here.dated" | cut -d ';' -f 3- | each copy "$current" "$removed" --ignore-existing

# A save may run meanwhile. The batches are read after the list was made, so they have all that its manifests need.
rclone copy "$1" "$current" --include '*.batches' --local-no-check-updated
grep '\.manifest$' "$lists/here" | each copy "$1" "$current"
grep -v -e '\.batches$' -e '\.manifest$' "$lists/here" | each copy "$1" "$current"

list "$current" arrived
[ -z "$(comm -23 "$lists/here" "$lists/arrived")" ] || { echo "backups were deleted before they were copied" >&2; exit 1; }
comm -23 "$lists/there" "$lists/here" >"$lists/gone"
grep -v '\.batches$' "$lists/gone" | each delete "$current"
grep '\.batches$' "$lists/gone" | each delete "$current"

rclone mkdir off-site:removed
old=$(rclone lsf --dirs-only off-site:removed)
for day in $(echo "$old" | sort -r | tail -n "+$((days + 1))"); do
  rclone purge "off-site:removed/$day"
done
