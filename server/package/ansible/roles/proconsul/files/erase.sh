#!/bin/sh
# Stops the agent and the fences, and deletes Proconsul's keys, tokens and data from this host.
# The backups stay. The arguments are directories with Patroni's settings, besides /etc/patroni.
# The Debian package runs these commands when it is purged.
set -e

# Prints each value of a setting in the configuration.
setting() {
    find /etc/proconsul.d/*.hcl /etc/proconsul.d/*.json -maxdepth 0 -xtype f -exec cat {} + 2>/dev/null |
        sed -n 's/\(^\|.*[ {,"]\)'"$1"'"\? *[=:] *"\(\/[^"]*\)".*/\2/p'
}

if [ -d /run/systemd/system ]; then
    # The units are already gone when the package is purged.
    systemctl disable --quiet proconsul.socket proconsul.service 2>/dev/null || true
    systemctl stop 'proconsul-fence@*.service' 2>/dev/null || true
    systemctl stop proconsul.socket proconsul.service 2>/dev/null || true
fi
rm -f /etc/systemd/system/*.wants/proconsul-fence@*.service /etc/patroni/fence-*.conf

# A backup can also lie in a directory that is emptied below, so no file of this name is deleted.
backup='*.snap'
{ echo /var/lib/proconsul; echo /var/lib/proconsul-backups; setting data_dir; setting directory; } |
    while read -r directory; do
        find "$(realpath -m "$directory")" -name "$backup" -printf '%h\n' 2>/dev/null || true
    done | sort -u | while read -r directory; do
    echo "The backups in $directory are kept. They contain the site's keys and tokens."
done

# The agent's user can edit the configuration, so root must not delete a path that it names. A
# directory that was configured by hand can be shared with other programs, and so can the target of
# a link. The agent has refused a directory with the log of a Consul server.
setting data_dir | sort -u | while read -r directory; do
    if [ "$directory" = /var/lib/proconsul ] || [ ! -d "$directory" ]; then
        continue
    fi
    if ! grep -qsxF "data_dir   = \"$directory\"" /etc/proconsul.d/site.hcl ||
        [ -L "$directory" ] || [ ! -e "$directory/node-id" ] ||
        [ -e "$directory/raft/raft.db" ] || [ -e "$directory/raft/wal/wal-meta.db" ] ||
        ! (cd / && runuser -u consul -- find "$directory" -mindepth 1 \
            \( ! -type d -o -empty \) ! -name "$backup" -delete); then
        echo "The data directory $directory is kept, and may contain keys and tokens."
    fi
done

# Succeeds if only root can change the directories and links that lead to a file.
has_roots_path() {
    steps=$(namei -l "$1") &&
        ! printf '%s\n' "$steps" | grep '^[dl]' | grep -qvE '^(l.{9}|d....-..-.|d.{8}t) +root '
}

# Patroni may go on with another store, so its files lose only the token and the fence's hook. A
# pre_promote of the operator stays. Patroni's user can make a link to any file, or put a line break
# into a name, so root edits only the files on its own paths.
ours='site:patroni:\|proconsul fence hook '
without_ours="s/site:patroni:[^\"' ,}]*//g
    /^ *pre_promote: *[\"']\?proconsul fence hook /d
    s/\\(\"pre_promote\": *\"\\)proconsul fence hook [^\"]*/\\1/
    s/sh -c ''\\?[^']* && exec proconsul fence hook [^']*''\\? sh //"
newline='
'
find -L /etc/patroni "$@" -path "*$newline*" -prune -o -type f -print 2>/dev/null | while IFS= read -r file; do
    if has_roots_path "$file"; then
        grep -qsI "$ours" "$file" || continue
        sed -i --follow-symlinks "$without_ours" "$file"
    elif ! timeout 10 grep -qsI "$ours" "$file"; then
        continue
    elif ! runuser -u postgres -- sh -c 'text=$(sed "$1" "$2") && printf "%s\n" "$text" >"$2"' \
        sh "$without_ours" "$file" </dev/null 2>/dev/null; then
        echo "Patroni's token is kept in $file, because neither root nor postgres can safely edit it."
        echo "Delete it there, and any hook of the fence in pre_promote."
        continue
    fi
    echo "Patroni's token and any hook of the fence are removed from $file."
done

# The Ansible role has created these files.
rm -f /etc/systemd/system/proconsul.socket.d/site.conf /var/cache/proconsul.deb /var/cache/proconsul.rpm

# The directories stay, because they can be mount points. The configuration is deleted last, so
# that an interrupted run can be repeated.
for directory in /var/lib/proconsul /var/log/proconsul /etc/proconsul.d; do
    if [ -L $directory ]; then
        echo "$directory is a link. The files in its target are kept, and may contain keys and tokens."
    elif [ -d $directory ]; then
        find $directory ! -type d ! -name "$backup" -delete
        find $directory -mindepth 1 -type d -empty -delete || true
    fi
done
