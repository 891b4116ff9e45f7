# The program is packed as it is, in a form that old versions of rpm read.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio

Name: tribune
Version: %{tribune_version}
Release: 1
Summary: Service discovery, health checks, configuration and load balancing
License: MIT OR Apache-2.0
AutoReqProv: no
Requires(pre): /usr/sbin/useradd

%description
One program with the HTTP API, DNS interface, command line and configuration of Consul.

%install
cp -a "%{tribune_files}/." "%{buildroot}"
mkdir -p "%{buildroot}/var/lib/tribune"

%pre
getent group tribune >/dev/null || groupadd --system tribune
getent passwd tribune >/dev/null ||
    useradd --system --gid tribune --home-dir /var/lib/tribune --shell /bin/false tribune

%post
# Neither starts nor restarts the agent: servers must restart one at a time.
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now tribune || true
fi

%files
%defattr(-, root, root, -)
/usr/bin/tribune
/usr/lib/systemd/system/tribune.service
/usr/share/bash-completion/completions/tribune
/usr/share/fish/vendor_completions.d/tribune.fish
/usr/share/zsh/site-functions/_tribune
/usr/share/man/man1/*
%license /usr/share/doc/tribune
%dir %attr(750, root, tribune) /etc/tribune.d
%config(missingok, noreplace) /etc/tribune.d/tribune.hcl
%dir %attr(700, tribune, tribune) /var/lib/tribune
