#!/bin/sh
# Copies the directory of the backups to the rclone remote `off-site`. Name this file in `backup.copy_program`.
set -eu
days=30

# Files that are replaced or deleted stay for some days, so that a mistake on this site does not empty the other.
rclone sync "$1" off-site:current --backup-dir "off-site:removed/$(date -u +%F)" \
  --exclude '*-partial' --exclude '*.tmp' --exclude '*lock' --local-no-check-updated

rclone mkdir off-site:removed
removed=$(rclone lsf --dirs-only off-site:removed)
for day in $(echo "$removed" | sort -r | tail -n "+$((days + 1))"); do
  rclone purge "off-site:removed/$day"
done
