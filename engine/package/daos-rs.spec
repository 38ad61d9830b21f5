# The RPMs of scripts/portable.sh, which has laid their files out in the folder that the macro "tree" names.
%define _rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
# Every rpm since that of EL 8 and SLES 15 reads this.
%global _binary_payload w6.gzdio
%global __os_install_post %{nil}
%global _build_id_links none
# ISA-L is the engine's own.
%global __provides_exclude ^libisal
%global __requires_exclude ^libisal

Name: daos-rs
Version: %{daos_version}
Release: %{daos_release}
Summary: The DAOS storage stack in Rust
License: (MIT OR Apache-2.0) AND BSD-3-Clause

%description
The DAOS storage stack in Rust.

%package client
Summary: Programs and library for DAOS storage
Requires: fuse3
# A site may have its own build, which no package names.
Recommends: libfabric.so.1()(64bit)
Conflicts: daos daos-client daos-admin

%description client
daos works with pools, containers, objects and files, dmg manages a system, and dfuse mounts containers.
Programs that were written for DAOS link the library. The agent gives the users of a node without an engine their keys.

%package server
Summary: DAOS storage engine
Requires: daos-rs-client = %{version}-%{release}
Requires(pre): /usr/sbin/useradd
Suggests: libpmem.so.1()(64bit)
Conflicts: daos-server

%description server
It serves pools, containers, objects and files from this machine's memory and disks.

%package s3
Summary: S3 gateway for DAOS storage
Requires: daos-rs-client = %{version}-%{release}

%description s3
It serves the files of containers as buckets and objects.

%package devel
Summary: Headers for programs that use DAOS storage
Requires: daos-rs-client = %{version}-%{release}
Requires: libuuid-devel
Conflicts: daos-devel

%description devel
IOR, mdtest and fio are compiled against them.

%install
cp -a %{tree}/usr %{buildroot}/
install -d %{buildroot}/var/lib/daos

%pre server
getent passwd daos >/dev/null || useradd --system --user-group --home-dir /var/lib/daos --shell /sbin/nologin daos

%post server
if [ -d /run/systemd/system ]; then systemctl daemon-reload; systemctl try-restart daos-engine 'daos-engine@*'; fi || :

%preun server
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl stop daos-engine 'daos-engine@*'; fi || :

%post client
/sbin/ldconfig
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi || :

%posttrans client
/usr/libexec/daos/after-upgrade || :

%preun client
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl stop 'dfuse@*' 'daos-mirror@*' 'daos-account@*' daos-agent.socket daos-agent.service
fi || :

%postun client -p /sbin/ldconfig

%post s3
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi || :

%preun s3
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl stop 'daos-s3@*'; fi || :

%files client
/usr/bin/daos
/usr/bin/dmg
/usr/bin/dfuse
/usr/lib64/libdaos.so.2
/usr/sbin/mount.daos
/usr/libexec/daos
/usr/lib/systemd/system/dfuse@.service
/usr/lib/systemd/system/daos-mirror@.service
/usr/lib/systemd/system/daos-account@.service
/usr/lib/systemd/system/daos-agent.*
/usr/share/*/*

%files server
/usr/bin/daos_engine
/usr/bin/ddb
/usr/lib64/daos-rs
/usr/lib/systemd/system/daos-engine*
%dir %attr(755, daos, daos) /var/lib/daos

%files s3
/usr/bin/daos_s3
/usr/lib/systemd/system/daos-s3@.service

%files devel
/usr/include/*
/usr/lib64/lib*.so
