# The binaries and clients that the parts of tests/long use. Each function returns quickly if its work is done.

# Version 0.7.0.
last_release=a3138804

# Sets `program` to what we ship.
build_program() {
  program=${LONG_PROGRAM:-$PWD/target/dist/datad-gossip}
  [ -n "${LONG_PROGRAM:-}" ] || cargo build --quiet --profile dist --features etcd,otlp --bin datad-gossip
}

# Sets `artifacts` to a folder that ops/release has filled.
build_artifacts() {
  need jq jq
  need mmdebstrap mmdebstrap
  need skopeo skopeo
  need umoci umoci
  install_missing
  artifacts=$PWD/target/artifacts/$(identify_inputs artifacts)
  [ ! -e "$artifacts/SHA256SUMS" ] || return 0
  build_program
  rm -rf target/artifacts
  ops/release "$artifacts" "$program"
}

install_deny() {
  local tools=$PWD/target/deny
  [ -x "$tools/bin/cargo-deny" ] || micromamba create --quiet --yes --prefix "$tools" --channel conda-forge cargo-deny
  PATH=$PATH:$tools/bin
}

install_kubernetes() {
  local tools=$PWD/target/kubernetes
  if [ ! -x "$tools/bin/kube-apiserver" ]; then
    micromamba create --quiet --yes --prefix "$tools" --channel conda-forge etcd kubernetes-{client,helm,server}
  fi
  PATH=$tools/bin:$PATH
}

# Sets `simulator` to that of the tests.
build_simulator() {
  simulator=${LONG_SIMULATOR:-$PWD/target/debug/datad-sim}
  [ -n "${LONG_SIMULATOR:-}" ] || build_tests
}

# Sets `simulator` to a release build, which pays off over thousands of seeds.
build_fast_simulator() {
  simulator=${LONG_SIMULATOR:-$PWD/target/release/datad-sim}
  [ -n "${LONG_SIMULATOR:-}" ] || cargo build --quiet --release -p datad-sim
}

build_planted_simulator() {
  local stamp=target/datad-sim-planted.source
  local source
  source=$(list_files .cargo Cargo.lock Cargo.toml build.rs macros sim src ':!*.md' | identify_files)
  grep -qsx "$source" "$stamp" && return
  sim/bugs/run build
  echo "$source" >"$stamp"
}

# Sets `earlier` to the program of the last release. `$earlier-actors`, `-caches`, `-accounts` and `-messages` embed its library.
build_release() {
  earlier=$PWD/target/datad-gossip-$last_release
  [ ! -x "$earlier" ] || return 0
  rm -rf target/earlier
  mkdir -p target/earlier
  git archive "$last_release" | tar -x --touch -C target/earlier
  # The checkout's configuration applies there too, and cargo would pass the flags of both.
  rm -rf target/earlier/.cargo
  cp tests/fixtures/released/*_node.rs target/earlier/examples
  local built=$PWD/target/releases
  (cd target/earlier && cargo build --quiet --profile test --all-features --bin datad-gossip --example={counter,cache,account,message}_node --target-dir "$built")
  cp "$built/debug/examples/account_node" "$earlier-accounts"
  cp "$built/debug/examples/message_node" "$earlier-messages"
  cp "$built/debug/examples/counter_node" "$earlier-actors"
  cp "$built/debug/examples/cache_node" "$earlier-caches"
  cp "$built/debug/datad-gossip" "$earlier"
}

install_clients() {
  need containerd containerd
  need debootstrap debootstrap
  [ -x /usr/sbin/dnsmasq ] || missing+=(dnsmasq-base)
  need jq jq
  need mvn maven
  need wrk wrk
  need zip zip
  need zstd zstd
  python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
  install_missing
  local tools=$PWD/target/clients
  # Debian lacks these, or has versions that are too old.
  command -v micromamba >/dev/null || { echo "install micromamba: it is a client, and provides others" >&2 && return 1; }
  [[ -e $tools/complete && -x $tools/node_modules/.bin/isogit ]] || {
    rm -rf "$tools"
    python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet uv huggingface_hub transformers datasets msgpack pygit2 pypiserver poetry wheel
    npm install --prefix "$tools" --no-audit --no-fund verdaccio pnpm yarn@1 bun isomorphic-git
    micromamba create --quiet --yes --prefix "$tools/conda" --channel conda-forge cosign go-nocgo gradle jujutsu pixi
    touch "$tools/complete"
  }
  PATH=$tools/bin:$tools/node_modules/.bin:$PATH:$tools/conda/bin
}
