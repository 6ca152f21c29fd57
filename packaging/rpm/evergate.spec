# Packs the files that packaging/build has staged. The scriptlets do what those in ../deb do.

# The program is stripped, and the manual pages are compressed.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: evergate
Version: %{evergate_version}
Release: 1
Summary: Clustered IKEv2/IPsec gateway
License: Apache-2.0
Group: System Environment/Daemons
Packager: %{evergate_maintainer}
%{?evergate_url:URL: %{evergate_url}}
Requires(post): systemd

%description
Evergate is a VPN gateway for site-to-site tunnels and remote access. Its
members replicate the state of every tunnel, so the member that takes over
after a crash continues with the same tunnels, and no peer reauthenticates.

%install
cp -a %{evergate_stage}/. %{buildroot}

%post
systemd-sysusers evergate.conf
systemd-tmpfiles --create evergate.conf
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
fi
if [ ! -e /etc/evergate/evergate.toml ]; then
    echo "Next: run 'evergate init' on the first host, or 'evergate join TOKEN' on a further one."
elif [ "$1" = 1 ]; then
    echo "Next: start the service, and enable it for the next boot: evergate.service."
elif [ -d /run/systemd/system ]; then
    /usr/share/evergate/restart-member systemctl try-restart || :
    systemctl try-restart evergate-console.service evergate-portal.service || :
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl --no-reload disable evergate.service evergate-console.service || :
    systemctl stop evergate-portal.path evergate-console.service evergate-portal.service \
        evergate.service evergate-fencer.service || :
    evergate cleanup || echo "Routes, rules or addresses of Evergate may remain until a reboot." >&2
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
elif [ -d /run/systemd/system ] && [ ! -e /usr/lib/systemd/system/evergate-console.service ]; then
    # After a downgrade to a release without a console and a portal.
    systemctl stop evergate-console.service evergate-portal.service 2>/dev/null || :
fi

%files
/usr/bin/evergate
/usr/bin/evergated
/usr/lib/firewalld/services/evergate*.xml
/usr/lib/systemd/system/evergate*
/usr/lib/sysusers.d/evergate.conf
/usr/lib/tmpfiles.d/evergate.conf
/usr/share/bash-completion/completions/evergate
/usr/share/fish/vendor_completions.d/evergate.fish
/usr/share/polkit-1/rules.d/60-evergate.rules
/usr/share/zsh/site-functions/_evergate
/usr/share/evergate
%doc /usr/share/man/man1/evergate*
%dir /usr/share/doc/evergate
%doc /usr/share/doc/evergate/examples
# LICENSE and THIRD-PARTY-NOTICES.gz. A quick build lacks the second.
%license /usr/share/doc/evergate/[LT]*

%changelog
* %{evergate_date} %{evergate_maintainer} - %{evergate_version}-1
- Release %{evergate_version}.
