publish() {
  mkdir -p "demo-$1/src" "$ROOT/de/mo"
  printf '[package]\nname = "demo"\nversion = "%s"\n' "$1" >"demo-$1/Cargo.toml"
  echo "$1" >"demo-$1/src/lib.rs"
  tar czf "$ROOT/demo-$1.crate" "demo-$1"
  echo "{\"dl\":\"$ORIGIN/{crate}-{version}.crate\",\"api\":\"$ORIGIN\"}" >"$ROOT/config.json"
  printf '{"name":"demo","vers":"%s","deps":[],"features":{},"cksum":"%s"}\n' "$1" "$(sha256 "$ROOT/demo-$1.crate")" >>"$ROOT/de/mo/demo"
}

remove() { rm "$ROOT/de/mo/demo"; }

run_cargo() {
  mkdir src .cargo
  touch src/lib.rs
  printf '[package]\nname = "app"\nedition = "2021"\n[dependencies]\ndemo = "1"\n' >Cargo.toml
  cat >.cargo/config.toml <<END
[source.crates-io]
replace-with = "datad"
[registries.datad]
index = "sparse+$URL/"
credential-provider = "cargo:token"
END
  PATH=$(dirname "$CARGO"):$PATH CARGO_REGISTRIES_DATAD_TOKEN=$TOKEN cargo "$@"
}

with_cargo_lock() {
  run_cargo generate-lockfile
  grep '^version' Cargo.lock | cut -d'"' -f2
}

with_cargo() {
  run_cargo fetch
  [ "$URL" != "$ORIGIN" ] || cp Cargo.lock "$ROOT"
  cat .cargo/registry/src/*/demo-*/src/lib.rs
}
