# The .deb and the .rpm, for nfpm. packaging/release/assemble sets the variables, and runs nfpm in a directory that has:
#
#   book/    the pages and pictures of the book
#   linux/   the files beside this one
#   usr/     the programs, man pages, completions, units and documents
#
# Neither package owns /var/lib/quipu, so that no removal can delete it. systemd creates it at the first start.
name: quipu
version: ${VERSION}
release: "1"
arch: ${ARCHITECTURE}
maintainer: ${MAINTAINER}
license: Apache-2.0
section: database
priority: optional
umask: 0o022
description: |
  Replicated commit log
  Programs append records to named logs, and read them back in the same order.
  An acknowledged record is on the disks of a majority of its replicas. Clients
  use Kafka's protocol, gRPC, or the SDK for Rust.

  This package has the server and command line, quipu, and the standby and WAL
  archive for PostgreSQL, quipu-postgres.

# Object stores and OpenID providers are reached by HTTPS.
recommends: [ca-certificates]

contents:
  - { src: usr/bin/*, dst: /usr/bin/ }
  - { src: usr/lib/systemd/system/*, dst: /usr/lib/systemd/system/ }
  - { src: usr/share/man/man1/*, dst: /usr/share/man/man1/ }
  - { src: usr/share/bash-completion/completions/quipu, dst: /usr/share/bash-completion/completions/ }
  - { src: usr/share/fish/vendor_completions.d/quipu.fish, dst: /usr/share/fish/vendor_completions.d/ }
  - { dst: /usr/share/doc/quipu, type: dir }
  - { src: usr/share/doc/quipu/*, dst: /usr/share/doc/quipu/ }
  - { src: book, dst: /usr/share/doc/quipu/docs, type: tree }
  - { dst: /etc/quipu, type: dir }
  - { src: linux/quipu.toml, dst: /etc/quipu/quipu.toml, type: config|noreplace }

  - { packager: deb, src: usr/share/zsh/site-functions/_quipu, dst: /usr/share/zsh/vendor-completions/ }
  - { packager: deb, src: linux/needrestart.conf, dst: /etc/needrestart/conf.d/quipu.conf, type: config|noreplace }
  - { packager: deb, src: linux/copyright, dst: /usr/share/doc/quipu/copyright }
  - { packager: deb, src: changelog.Debian.gz, dst: /usr/share/doc/quipu/changelog.Debian.gz }

  - { packager: rpm, src: usr/share/zsh/site-functions/_quipu, dst: /usr/share/zsh/site-functions/ }

scripts:
  postinstall: linux/after-install
  preremove: linux/before-removal
  postremove: linux/after-removal

overrides:
  deb:
    depends:
      - libc6 (>= ${GLIBC})
      - passwd
  rpm:
    depends:
      - libc.so.6(GLIBC_${GLIBC})(64bit)
      - /usr/sbin/useradd
      - /bin/sh

# Both packages keep nfpm's default of gzip, which every dpkg and rpm reads.
rpm:
  group: Applications/Databases
  # The default is the name of the machine that builds.
  buildhost: localhost
