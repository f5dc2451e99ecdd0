#!/bin/sh
# Stops the agent, and deletes Proconsul's keys, tokens and data from this host. The backups stay.
# The arguments are directories with Patroni's settings, in addition to /etc/patroni.
# The Debian package runs these commands when it is purged.
set -e

# Prints each value of a setting in the configuration.
setting() {
    cat /etc/proconsul.d/*.hcl /etc/proconsul.d/*.json 2>/dev/null |
        sed -n 's/\(^\|.*[ {,"]\)'"$1"'"\? *[=:] *"\(\/[^"]*\)".*/\2/p'
}

if [ -d /run/systemd/system ]; then
    # The units are already gone when the package is purged.
    systemctl disable --quiet proconsul.socket proconsul.service 2>/dev/null || true
    systemctl stop proconsul.socket proconsul.service 2>/dev/null || true
fi

{ echo /var/lib/proconsul-backups; setting directory; } | sort -u | while read -r directory; do
    if ls "$directory"/*.snap >/dev/null 2>&1; then
        echo "The backups in $directory are kept. They contain the site's keys and tokens."
    fi
done

# The agent's user can edit the configuration, so root must not delete a path that it names. A
# directory that was configured by hand can be shared with other programs.
setting data_dir | sort -u | while read -r directory; do
    if [ "$directory" = /var/lib/proconsul ] || [ ! -d "$directory" ]; then
        continue
    fi
    if ! grep -qsxF "data_dir   = \"$directory\"" /etc/proconsul.d/site.hcl ||
        [ ! -e "$directory/node-id" ] ||
        ! (cd / && runuser -u consul -- find -H "$directory" -mindepth 1 -delete); then
        echo "The data directory $directory is kept, and may contain keys and tokens."
    fi
done

# Patroni may go on with another store, so its files lose only the token.
grep -RlsI 'site:patroni:' /etc/patroni "$@" | while read -r file; do
    sed -i --follow-symlinks "s/site:patroni:[^\"' ,}]*//g" "$file"
    echo "Patroni's token is removed from $file."
done

# The Ansible role has created these files.
rm -f /etc/systemd/system/proconsul.socket.d/site.conf /var/cache/proconsul.deb /var/cache/proconsul.rpm

# The directories stay, because they can be mount points. The configuration is deleted last, so
# that an interrupted run can be repeated.
for directory in /var/lib/proconsul /var/log/proconsul /etc/proconsul.d; do
    if [ -d $directory ]; then
        find -H $directory ! -type d -delete
        find -H $directory -mindepth 1 -delete || true
    fi
done
