publish() {
  mkdir -p demo/DEBIAN "$ROOT"/{pool,dists/stable/main/binary-amd64}
  printf 'Package: demo\nVersion: %s+a~b\nArchitecture: all\nMaintainer: tests\nDescription: demo\n' "$1" >demo/DEBIAN/control
  echo "$1" >demo/version
  dpkg-deb --build demo "$ROOT/pool"
  write_indexes "$1"
}

# Publishes the package in the component `contrib`, and another one in `main`.
publish_components() {
  (publish "$1")
  cd "$ROOT"
  rm -rf dists/stable/contrib
  cp -r dists/stable/{main,contrib}
  sed 's/^Package: demo/Package: other/' dists/stable/contrib/*/Packages | write_main
  write_release "$1"
}

remove() {
  rm "$ROOT"/pool/*
  write_indexes 9.9.9
}

write_indexes() { # VERSION
  cd "$ROOT"
  apt-ftparchive packages pool | write_main
  write_release "$1"
}

write_main() { tee dists/stable/main/binary-amd64/Packages | gzip >dists/stable/main/binary-amd64/Packages.gz; }

write_release() { # VERSION
  export GNUPGHOME=$ROOT/gnupg
  trap 'gpgconf --kill gpg-agent' EXIT
  if [ ! -e key.gpg ]; then
    mkdir -m 700 gnupg
    gpg --batch --passphrase '' --quick-generate-key tests ed25519
    gpg --export >key.gpg
  fi
  apt-ftparchive -o APT::FTPArchive::Release::Suite=stable release dists/stable | gpg --clearsign >InRelease
  # nginx derives its ETag from the size and the second of the last change.
  touch --date "@$((1700000000 + ${1//./}))" InRelease
  mv InRelease dists/stable
}

with_apt_update() { # [COMPONENTS]
  confine_apt
  echo "deb [signed-by=$ROOT/key.gpg] $URL stable ${1:-main}" >etc/apt/sources.list
  echo "machine $URL login ci password $TOKEN" >etc/apt/auth.conf
  apt-get update --error-on=any
}

with_apt() {
  with_apt_update "$@"
  apt-get install --yes --download-only demo
  dpkg-deb --fsys-tarfile var/cache/apt/archives/*.deb | tar xO ./version
}

# Makes the current folder the root for apt.
confine_apt() {
  mkdir -p etc/apt/{apt.conf.d,preferences.d,sources.list.d,keyrings} var/lib/apt/lists/partial var/cache/apt/archives/partial
  touch status
  echo "Dir \"$PWD\"; Dir::State::status \"$PWD/status\"; APT::Architecture amd64; APT::Sandbox::User \"$(id -un)\";" >apt.conf
  echo "Acquire::https::CaInfo \"$CA\";" >>apt.conf
  export APT_CONFIG=$PWD/apt.conf
}
