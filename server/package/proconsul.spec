# Packs the statically linked program that release.sh has installed in proconsul_files. The
# scriptlets follow postinst, prerm and postrm of the Debian package.

# The packages are the same on every build machine, and older versions of rpm can read them.
%global _buildhost reproducible
%global use_source_date_epoch_as_buildtime 1
%global build_mtime_policy clamp_to_source_date_epoch
%global source_date_epoch_from_changelog 0
%global _binary_payload w6.xzdio
%global _build_id_links none
%global __os_install_post %{nil}

Name:          proconsul
Version:       %{proconsul_version}
Release:       1
Summary:       Lock manager and service registry for PostgreSQL
License:       See /usr/share/doc/proconsul/copyright
AutoReqProv:   no
Requires(pre): /usr/sbin/groupadd /usr/sbin/useradd
# PGDG's patroni-consul requires this name. Without a version, it satisfies a requirement on any
# version. The package shares no file with Consul's, so a host can have both during a migration.
Provides:      consul
Provides:      user(consul) group(consul)

%description
Proconsul answers Patroni, PgBouncer and applications as Consul does: keys,
sessions and locks, services with health checks, and DNS.

%package consul
Summary:       The command name consul for Proconsul
AutoReqProv:   no
Requires:      proconsul = %{version}-%{release}

%description consul
This package gives Proconsul the name consul, for scripts and runbooks.
It cannot be installed together with Consul's own package.

%install
cp -a %{proconsul_files}/. %{buildroot}
cd %{buildroot}
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
rm usr/share/doc/proconsul-consul
mkdir -p var/lib/proconsul var/log/proconsul

%pre
getent group consul >/dev/null || groupadd --system consul
getent passwd consul >/dev/null ||
    useradd --system --gid consul --home-dir /var/lib/proconsul --shell /sbin/nologin consul

%post
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
if [ "$1" -eq 1 ]; then
    echo "The agent has no configuration yet. To set up a site, which generates it, read"
    echo "/usr/share/doc/proconsul/docs/tutorial/patroni.md."
else
    [ ! -d /run/systemd/system ] || systemctl try-restart 'proconsul-fence@*.service' || true
    echo "A running agent keeps its version. Read /usr/share/doc/proconsul/docs/reference/changes.md,"
    echo "which says whether there is a way back; then restart proconsul.service."
fi

%preun
if [ "$1" -eq 0 ]; then
    /usr/share/proconsul/check-hook.sh || exit 1
elif ! /usr/bin/proconsul fence -h >/dev/null 2>&1; then
    # The other version is already installed.
    /usr/share/proconsul/check-hook.sh || echo "WARNING: This version lacks the fence." >&2
fi
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl --no-reload disable --now proconsul.socket proconsul.service || true
fi
# The Ansible role leaves these after an upgrade that has failed.
[ "$1" -ne 0 ] || rm -f /usr/bin/proconsul.previous /usr/bin/proconsul.pending

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true

%files
%dir %attr(0750, root, consul) /etc/proconsul.d
%config(noreplace) /etc/proconsul.d/proconsul.hcl
/usr/bin/proconsul
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/proconsul
%dir /usr/share/doc/proconsul
%license /usr/share/doc/proconsul/copyright
/usr/share/doc/proconsul/README.md
/usr/share/doc/proconsul/changelog.gz
/usr/share/doc/proconsul/docs
/usr/share/doc/proconsul/html
/usr/share/fish/vendor_completions.d/proconsul.fish
/usr/share/man/man1/proconsul.1.gz
/usr/share/proconsul
/usr/share/zsh/site-functions/_proconsul
%dir %attr(0700, consul, consul) /var/lib/proconsul
%dir %attr(0750, consul, consul) /var/log/proconsul

%files consul
/usr/bin/consul
/usr/share/bash-completion/completions/consul
/usr/share/man/man1/consul.1.gz
