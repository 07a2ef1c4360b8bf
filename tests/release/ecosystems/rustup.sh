# A copy of rustup with its own home folders, and a toolchain of one file.
mkdir bin
cp "$(command -v rustup)" bin
PATH=$work/bin:$PATH
target=$(uname -m)-unknown-linux-gnu
# rustup replaces its built-in server in a manifest's links, so the manifest has to name that one, as real ones do.
built_in=$(grep -aoE 'https://static\.[a-z-]+\.org' bin/rustup | sort -u)

publish() {
  local date=2020-01-0${1%%.*}
  local archive=dist/$date/rustc.tar.gz
  local manifest=$root/dist/channel-rust-stable.toml
  mkdir -p package/rustc "$root/dist/$date"
  echo 3 >package/rust-installer-version
  echo rustc >package/components
  echo file:version >package/rustc/manifest.in
  echo "$1" >package/rustc/version
  tar -czf "$root/$archive" package
  local download="available = true, url = '$built_in/$archive', hash = '$(sha256 "$root/$archive")'"
  cat >"$manifest" <<END
manifest-version = "2"
date = "$date"
profiles.minimal = ["rustc"]
[pkg.rust]
version = "$1"
target.$target = { $download, components = [{ pkg = "rustc", target = "$target" }] }
[pkg.rustc]
version = "$1"
target.$target = { $download }
END
  sha256sum "$manifest" >"$manifest.sha256"
}

client() {
  export RUSTUP_HOME=$HOME/rustup CARGO_HOME=$work
  recipe rustup
  cp "rustup/toolchains/stable-$target/version" got
}

check() {
  works
  for configuration in '' 'cache_rule = ["rustup/dist/channel-* max-age=60s"]'; do
    is_stale_with "$configuration"
    expire dist/channel-rust-stable.toml.sha256
    fails_with 'checksum failed|update not yet available'
  done
}
