# A signed binary cache. Each user has a store in their home folder.
export NIX_SSL_CERT_FILE=$SSL_CERT_FILE NIX_REMOTE=$work/store NIX_CONF_DIR=$work
nix-store --generate-binary-cache-key origin nix.key nix.pub

publish() {
  echo "$1" >demo
  STORE_PATH=$(nix-store --add demo)
  nix --extra-experimental-features nix-command copy --substituters '' --to "file://$root?secret-key=$work/nix.key" "$STORE_PATH"
  # Without a content address, Nix has to check the signature.
  sed -i '/^CA:/d' "$root"/*.narinfo
}

client() {
  NIX_REMOTE=$HOME/store
  NIX_CONF_DIR=$HOME/etc/nix
  mkdir -p etc/nix
  printf '%s\n' "trusted-public-keys = $(cat "$work/nix.pub")" 'build-users-group =' 'download-attempts = 1' >etc/nix/nix.conf
  recipe Nix
  cp "store$STORE_PATH" got
}

# Builds something that no cache has.
build() {
  client
  nix-build --no-out-link --option sandbox-paths '/bin /lib /lib64? /usr' "$@" --expr \
    'derivation { name = "own"; system = builtins.currentSystem; builder = "/bin/sh"; args = ["-c" "echo built >$out"]; }' >path
  cp -f "store$(cat path)" got
}

build_without_cache() { build --option substitute false; }

check() {
  works
  fails_with 'HTTP error 502' build
  gets built build_without_cache
  start ''
  gets built build
}
