#!/bin/sh
# Fails if Patroni may have the fence's hook on this host. The packages run this before they remove
# the program, or replace it with one that lacks the fence.

# Patroni's own file can be elsewhere, so a fence's file counts too.
files=$({
    find /etc/patroni -maxdepth 1 -name 'fence-*.conf'
    find -L /etc/patroni /etc/patroni.yml -type f \( -name '*.yml' -o -name '*.yaml' \) \
        -exec grep -l '^[^#]*proconsul fence hook ' {} +
} 2>/dev/null)
[ -n "$files" ] || exit 0

cat >&2 <<END
This host has Proconsul's fence. Patroni NEVER PROMOTES a member whose hook cannot run
\`proconsul fence\`, so remove the fence before the program. These files belong to it:
$files
- For a generated cluster, follow docs/how-to/upgrade-cluster.md#remove-the-fence.
- For any other, run \`proconsul fence remove\` with Patroni's file.
- If this host has left its site, run /usr/share/proconsul/erase.sh, which deletes its data too.
- Without the program, delete the hook from pre_promote, reload Patroni, stop the unit
  proconsul-fence@SCOPE, and delete /etc/patroni/fence-SCOPE.conf.
END
exit 1
