# dnf, with signed packages and a signed index.
gpg --batch --passphrase '' --quick-generate-key origin rsa2048
gpg --armor --export >origin.asc

publish() {
  printf '%s\n' 'Name: demo' "Version: $1" 'Release: 1' 'Summary: demo' 'License: MIT' 'BuildArch: noarch' %description %files >demo.spec
  rpmbuild --quiet -bb --define "_rpmdir $root" demo.spec
  rpmsign --addsign --define '_gpg_name origin' --define '__gpg /usr/bin/gpg' "$root/noarch/demo-$1-1.noarch.rpm"
  createrepo_c --quiet "$root"
  gpg --yes --armor --detach-sign "$root/repodata/repomd.xml"
  gpgconf --kill gpg-agent
}

dnf() {
  command dnf --installroot "$HOME" --releasever 1 --setopt "reposdir=$HOME/etc/yum.repos.d" \
    --setopt "sslcacert=$SSL_CERT_FILE" --setopt repo_gpgcheck=1 "$@"
}

client() {
  mkdir -p etc/yum.repos.d etc/pki/rpm-gpg
  cp "$work/origin.asc" etc/pki/rpm-gpg
  recipe RPM
  rpm --root "$HOME" --query --queryformat '%{VERSION}' demo >got
}

check() {
  works
  # dnf sends `no-cache` for repomd.xml, but not for its signature.
  start ''
  gets 1.0.0
  publish 2.0.0
  fails_with 'Bad GPG signature'
}
