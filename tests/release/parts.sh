# The parts of tests/long, which lists them. Each runs in a process of its own, and prints "skipped: REASON" for what it cannot check.

ignored_tests() { # ignored_tests FILTER
  build_tests
  run_tests long --run-ignored only -E "$1"
}

sweeps() { # sweeps SEEDS SEEDS_OF_EACH_KIND
  # A failed sweep does not hide the results of the others.
  local status=0
  sweep() { "$simulator" sweep "$@" || status=1; }
  sweep --seeds "${LONG_SEEDS:-$1}" --minutes 1 --check-determinism-every 50
  sweep --seeds 1..17 --minutes 2
  for kind in --etcd --git --files --zones --actors --power --app={backlog,cache,carts,durable,messages,packages,pods,signups,watch}; do
    sweep --seeds "$2" "$kind"
  done
  for app in cache carts durable messages; do
    sweep --seeds "$2" --app "$app" --etcd
    sweep --seeds "$2" --app "$app" --one-fault
    sweep --seeds 1..15 --app "$app" --one-fault --etcd
  done
  sweep --seeds "$2" --guided --check-determinism-every 20
  # That restarts and mass failures copy nothing does not depend on chance.
  for scenario in rolling-restart mass-failure; do
    sweep --scenario "$scenario" --seeds 2..12
  done
  return "$status"
}

check_histories() { # check_histories COUNT
  folder=$(mktemp -d)
  seq "${LONG_HISTORIES:-$1}" | xargs -P "$(nproc)" -I{} \
    "$simulator" run --seed {} --history "$folder/{}.jsonl" >"$folder/out"
  seq "${LONG_HISTORIES:-$1}" | xargs -P "$(nproc)" -I{} \
    "$simulator" run --app durable --seed {} --history "$folder/durable-{}.jsonl" >"$folder/out"
  cargo run --quiet --release --manifest-path tests/histories/Cargo.toml -- "$folder"/*.jsonl
  rm -r "$folder"
}

# What we ship.
program() {
  build_program
}

# The last release and the tests.
binaries() {
  build_release
  build_tests
}

# The licences and sources of all dependencies, and RustSec's advisories about them.
advisories() {
  install_deny
  cargo deny --all-features --log-level error check bans licenses sources
  if [ -n "${LONG_ADVISORIES:-}" ]; then
    export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.$LONG_ADVISORIES.insteadOf GIT_CONFIG_VALUE_0=https://github.com/RustSec/advisory-db
  fi
  [ -n "${LONG_OFFLINE:-}" ] || cargo deny fetch db
  cargo deny --all-features check --disable-fetch advisories
  # A copy may be old.
  for list in "${CARGO_HOME:-$HOME/.cargo}"/advisory-dbs/*/; do
    [ -z "${LONG_ADVISORIES:-}${LONG_OFFLINE:-}" ] || git -C "$list" log -1 --format='skipped: advisories after %cs'
  done
}

# Lints of the benchmarks; docs; and each feature alone.
builds() {
  # In the folder of the tests, these would hold cargo's lock against other parts.
  export CARGO_TARGET_DIR=$PWD/target/check
  # tests/run lints the tests and examples.
  cargo clippy --quiet "${all[@]}" --lib --bench '*' -- -D warnings
  RUSTDOCFLAGS="-D warnings" cargo doc --quiet "${all[@]}" --no-deps
  RUSTDOCFLAGS="-D warnings" cargo doc --quiet --no-default-features --no-deps
  # `installs` builds a node without features. `cli` alone adds no code to that.
  for feature in gateway metrics git files exec traces otlp etcd postgres sqlite cli,exec,files,gateway,git; do
    cargo check --quiet --no-default-features --features "$feature"
  done
  for feature in '' gateway sources apps; do
    cargo clippy --quiet -p datad-sim --no-default-features --features "$feature" -- -D warnings
  done
}

# Features of our dependencies that an application may enable change no answer: clients, archives and rewritten indexes.
features() {
  local folder=$PWD/target/features
  local enabled=(reqwest/{brotli,cookies,deflate,gzip,hickory-dns,system-proxy,zstd} flate2/zlib-rs quick-xml/escape-html
    serde_json/{arbitrary_precision,preserve_order} time/large-dates)
  # In a copy, because cargo takes these features only from a manifest, and adds their crates to the lock file.
  rm -rf "$folder/source"
  mkdir -p "$folder/source"
  git ls-files -z --cached --others --exclude-standard | tar --null --ignore-failed-read --files-from - -c | tar -xC "$folder/source"
  cd "$folder/source" || return
  sed -i "s|^\[features\]\$|&\nforeign = [$(printf '"%s", ' "${enabled[@]}")]|" Cargo.toml
  install_nextest
  CARGO_TARGET_DIR=$folder/target cargo nextest run --cargo-profile dev --features foreign --lib --test process \
    -E 'test(with_any_cargo_features) | test(/^providers::mirror::/) | test(/^git_mirrors::browse::(archives|routes)::/)'
}

# An application's seed is the same run with and without the simulator's features.
bare-simulator() {
  build_tests
  full=$(run_tests long --no-capture -E 'package(datad-sim) & binary(builds)' | grep -o 'seed .* repeats .*')
  bare=$(cargo test --quiet --target-dir target/check --profile dev -p datad-sim --no-default-features --test builds -- --nocapture |
    grep -o 'seed .* repeats .*')
  diff <(echo "$full") <(echo "$bare")
}

# Type checks for Windows, macOS and Linux on ARM, and runs on an emulated ARM.
platforms() {
  tests/release/platforms
}

# The code in the last release's manual and examples compiles, after the changelog's upgrade steps.
manual() {
  need protoc protobuf-compiler
  [ -e /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)
  install_missing
  tests/release/manual "$last_release"
}

# The tests of processes about data, again where etcd coordinates.
etcd() {
  about='damage|events|examples|fairness|files|git|large|origins|record|versions'
  under_load='(death|drain)::(clones_succeed|parts_of_files)'
  build_tests
  TEST_COORDINATION=etcd run_tests default -E "binary(process) & test(/^(($about)::|$under_load)/) - test(events::a_thousand)"
}

# A rolling upgrade from the last release and its rollback, under load: mirrors, repositories, caches and both kinds of actors.
upgrade() {
  build_release
  build_program
  install_clients
  tests/field --program "$program" --previous "$earlier" upgrade
  DATAD_RELEASE=$earlier ignored_tests 'test(upgrade::an_upgrade_node_by_node)'
  DATAD_RELEASE=$earlier-caches ignored_tests 'test(an_upgrade_of_caches)'
  DATAD_RELEASE=$earlier-actors ignored_tests 'test(an_upgrade_under_load)'
  DATAD_RELEASE=$earlier-accounts ignored_tests 'test(an_upgrade_of_durable_actors)'
  DATAD_RELEASE=$earlier-messages ignored_tests 'test(an_upgrade_of_pending_messages)'
}

# `cargo install` from the packaged crates with all features and from a git URL, and the README's first steps with both. They are
# built as others build them: without the flag that only the simulator needs.
installs() {
  # The result is recorded for the working tree, but both are made from the last commit.
  if git status --porcelain -- Cargo.lock Cargo.toml README.md build.rs macros sim/Cargo.toml sim/src src | grep .; then
    echo "commit these changes first: only the last commit can be installed" >&2
    return 1
  fi
  # What is packaged does not depend on optimization, and `program` builds the same source with it.
  export CARGO_TARGET_DIR=$PWD/target/install CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_CODEGEN_UNITS=1
  # As in .cargo/config.toml, which does not apply outside the checkout.
  export EXTRA_CFLAGS=-g0 MALLOC_CONF=thp:always
  need protoc protobuf-compiler
  [ -e /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)
  install_missing
  tests/release/install crate --debug --all-features
  tests/release/install git --debug
}

# The package, upgraded on three machines while clients go on reading. Needs root.
rolling() {
  build_program
  install_clients
  tests/release/rolling "$program"
}

# The archive, the package and the image, with three nodes from the image. Needs root.
artifacts() {
  build_artifacts
  tests/release/artifacts "$artifacts"
}

# The Helm chart and the manifest, with a real API server. Needs root.
kubernetes() {
  build_artifacts
  install_kubernetes
  tests/release/kubernetes "$artifacts"
}

# Seeds of every kind.
seeds() {
  build_simulator
  sweeps 1..101 1..13
  ignored_tests 'test(tickets::money_and_seats_are_conserved_in_300_seeds) | test(methods::refusals_and_upgrades_hold_in_100_seeds)'
  ignored_tests 'test(stall_model::) | test(a_guided_sweep_runs)'
}

# Thousands of seeds, and hundreds of histories.
search() {
  build_fast_simulator
  sweeps 1..2001 1..401
  check_histories 200
}

# Each scenario once. `scale` has the one with fifty nodes.
scenarios() {
  build_simulator
  basename -s .toml sim/scenarios/*.toml | grep -vx fifty-join |
    xargs -P "$(nproc)" -I{} "$simulator" sweep --jobs 1 --scenario {} --seeds 1..2
}

# What clients wrote and read, judged by stateright.
histories() {
  build_simulator
  check_histories 20
}

# What three real processes did, again in the simulator: no count may differ by more than a tenth.
recording() {
  build_tests
  build_simulator
  folder=$(mktemp -d)
  LONG_RECORDING="$folder/day.jsonl" run_tests long -E 'binary(process) & test(/^record::/)'
  "$simulator" run --seed 1 --scenario "$folder/day.jsonl" | tee "$folder/out"
  awk '/recorded +here$/ { counts = 1; next }
    counts && NF { off = $NF - $(NF - 1); if (off < 0) off = -off; if (off * 10 > $(NF - 1)) bad = 1 }
    END { exit bad || !counts }' "$folder/out"
  rm -r "$folder"
}

# The planted bugs, which the simulator must find.
bugs() {
  build_planted_simulator
  SEEDS=1000 sim/bugs/run find
}

# Hundreds of observers that come and go, the gossip of a hundred members, and the limit on waiting calls.
observers() {
  ignored_tests 'test(gossip_of_a_hundred) | test(calls_beyond_the_limit)'
  target/debug/examples/observers 900
}

# The largest clusters: 900 observers at once, the gossip of up to 1,000 members, and 300 simulated nodes.
scale() {
  cargo run --quiet --release --example observers -- 900 stay
  cargo test --quiet --release --lib -- --ignored --nocapture gossip_of
  build_fast_simulator
  "$simulator" sweep --scenario fifty-join --seeds 1..3
  "$simulator" scale --nodes 300 --plaintext
}

# The gateway answers as its description says, whatever it is asked. Left out are streams that do not end, and the end of
# the node. A schema cannot state all rules for keys, so requests that fit it may be refused.
gateway() {
  tools=target/schemathesis folder=$(mktemp -d) port=18490
  [ -x "$tools/bin/schemathesis" ] || { python3 -m venv "$tools" && "$tools/bin/pip" install --quiet schemathesis; }
  build_program
  mkdir "$folder/origin"
  echo content | tee "$folder/origin/a" >"$folder/origin/b"
  "$program" keygen --out "$folder/key"
  "$program" serve --name n1 --data "$folder/data" --cluster-key-file "$folder/key" --listen "127.0.0.1:$port" \
    --http "127.0.0.1:$port" --files "$folder/origin" >"$folder/out" 2>"$folder/log" &
  node=$!
  trap 'kill "$node"' EXIT
  curl --silent --fail --retry 60 --retry-all-errors --retry-delay 1 --output /dev/null "http://127.0.0.1:$port/-/readyz"
  "$tools/bin/schemathesis" run "http://127.0.0.1:$port/-/openapi.json" --header "Authorization: Bearer $(cat "$folder/data/admin.token")" \
    --exclude-path /-/events --exclude-path /-/requests --exclude-path '/-/members/{name}/drain' \
    --include-path-regex '^/-/' --exclude-checks positive_data_acceptance --max-examples "${LONG_EXAMPLES:-500}" --continue-on-failure
  kill "$node"
  wait "$node"
  trap - EXIT
  rm -r "$folder"
}

# The process tests of each kind of route and of the ways between nodes, with `--auth tokens` and a rule that lets anyone read.
rights() {
  git='git|git_mirrors::(answer_first|browse::routes|relay)|origins::(lfs|push)'
  files='files|blocks::(downloads|prefetch)|packages::(commands|denials|images|models|protocols)|redirects|origins::tiers'
  others='doctor|events|exec|intents|monitoring|page'
  # These set up rules of their own.
  own_setup='rights_cover_all_routes|authorizes_a_client|with_the_credential_of_a_forge'
  # With tokens, a node rejects foreign credentials, never redirects them, and confines symlinks to their folder.
  differs='only_what_is_part_of_the_key|one_instead_of_rule|a_write_is_not_redirected|a_link_gives_no_access|the_access_log_names'
  build_tests
  folder=$(mktemp -d)
  echo 'anyone read,monitor *' >"$folder/rules"
  install -m 600 /dev/null "$folder/tokens"
  DATAD_AUTH=tokens DATAD_RULES="$folder/rules" DATAD_TOKENS="$folder/tokens" \
    run_tests default -E "binary(process) & test(/^($git|$files|$others)::/) - test(/$own_setup|$differs/)"
  rm -r "$folder"
}

# The table in docs/security.md, on a machine that does nothing else.
floods() {
  build_program
  DATAD_TEST_PROGRAM=$program ignored_tests 'test(/^floods::/)'
}

# Bytes that a node cannot read, for a quarter of an hour for each kind.
fuzz() {
  tests/fuzz/run "${LONG_FUZZ_SECONDS:-900}"
}

# Git dependencies of package managers.
clients() {
  install_clients
  ignored_tests 'test(/^git_mirrors::clients::/)'
}

# Random git commands, kills and outages, in one cluster and through two tiers. Each result is compared with that at the origin.
differential() {
  ignored_tests 'test(/^git_mirrors::differential::/)'
}

# Packs, LFS objects and listings that stall, with git and in real time.
stalls() {
  build_tests
  run_tests default --run-ignored only -E 'test(/^git_mirrors::stalls::/)'
}

# Every kind of mirror with its real clients, 20 cold installs at once, and through two tiers. Slow and large indexes. Needs root.
mirrors() {
  install_clients
  build_tests
  DATAD_TEST_INSTALLS=20 run_tests long --run-ignored all packages::installs::
  DATAD_TEST_TIERS=1 run_tests long --run-ignored all packages::installs:: -- --skip 20_kb_a_second
  ignored_tests 'test(/^packages::(digests|large_indexes|presets::(hangs|keep_alive|stalls))::/)'
}

# The recipes for RPM, Nix, RubyGems and others in docs/other-clients.md. Needs root.
ecosystems() {
  build_program
  tests/release/ecosystems/check "$program"
}

# The bytes between zones with 10,000 keys, and zones that are added node by node.
zones() {
  build_program
  DATAD_TEST_PROGRAM=$program ignored_tests 'test(/^zones::/)'
}

# Installs from archive URLs, a 500 MB file, and the pages of large diffs and of 30,000 files.
archives() {
  install_clients
  ignored_tests 'test(/^git_mirrors::browse::/)'
}

untimed_field_parts=(control overrides fallbacks offline guides drills memory soak)

# The parts of the field test that judge no speed. Needs root.
soak() {
  build_program
  install_clients
  tests/field --program "$program" "${untimed_field_parts[@]}"
}

# examples/pod.rs as a Deployment: rollouts, crashes, cut links and the loss of etcd. Also nodes under overload. Needs root.
pods() {
  [ -x /usr/sbin/dnsmasq ] || missing+=(dnsmasq-base)
  [ -x /usr/sbin/iptables ] || missing+=(iptables)
  need etcd etcd-server
  install_missing
  build_tests
  tests/field --program target/debug/datad-gossip pods
  ignored_tests 'binary(embed) & test(overload::)'
}

# The field test's clients in every situation. It mostly waits for lifetimes to end, and its time limits are wide. Needs root.
workflows() {
  build_program
  install_clients
  tests/field --program "$program" workflows
}

# The same through a lower tier. Needs root.
tiers() {
  build_program
  install_clients
  tests/field --program "$program" tiers
}

# The rest of the field test, on a machine that does nothing else. Needs root.
field() {
  build_program
  install_clients
  tests/field --program "$program" --skip=workflows --skip=tiers "${untimed_field_parts[@]/#/--skip=}"
}

# The memory of processes with a large repository, and after clients that read nothing.
memory() {
  ignored_tests 'binary(process) & test(/^memory::/)'
}

# A git pack that is damaged right after a check.
damage() {
  ignored_tests 'test(/^doctor::outcomes::/)'
}

# Repositories with hundreds of thousands of references or files, and a listing that never ends.
references() {
  ignored_tests 'test(with_very_many_references) | test(references_without_an_end) | test(long_requests::)'
}

# How long a clean build of the library takes.
build-times() {
  rm -rf target/clean
  for features in --no-default-features --features=default; do
    crates=$(cargo tree --edges normal --prefix none --format '{p}' $features | cut -d' ' -f1 | sort -u | wc -l)
    begin=$SECONDS
    cargo build --quiet --lib --target-dir target/clean $features
    echo "$features: $crates crates, built in $((SECONDS - begin)) s"
    rm -rf target/clean
  done
}

# The tests of the stores on the oldest and the newest PostgreSQL that the manual names, three minutes without a standby, and Pgpool-II.
postgres() {
  [ -x /usr/sbin/pgpool ] || missing+=(pgpool2)
  install_missing
  build_tests
  # The server runs as nobody, who may not reach the checkout.
  local servers=/var/tmp/datad-postgres
  for version in 12 18; do
    [ -x "$servers/$version/bin/initdb" ] ||
      micromamba create --quiet --yes --always-copy --prefix "$servers/$version" --channel conda-forge "postgresql=$version"
    POSTGRES_PROGRAMS=$servers/$version/bin run_tests default -E 'binary(embed) & (test(/^stores::/) | test(postgres))'
  done
  ignored_tests 'test(a_thousand_actors_leave_few_sessions) | test(behind_pgpool)'
}

# The suite for stores passes on SQLite beside sqlx, whose transactions send messages.
# Its 0.8 needs the oldest rusqlite that we accept; tests/run has the newest.
sqlx() {
  local folder=$PWD/target/sqlx
  mkdir -p "$folder/src"
  cp tests/fixtures/beside_sqlx.rs "$folder/src/main.rs"
  for version in 0.8 0.9; do
    cat >"$folder/Cargo.toml" <<EOF
[package]
name = "beside-sqlx"
edition = "2024"

[dependencies]
datad-gossip = { path = "$PWD", default-features = false, features = ["sqlite"] }
sqlx = { version = "$version", features = ["postgres", "sqlite", "runtime-tokio"] }
serde = { version = "1", features = ["derive"] }
tempfile = "3"
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }

[profile.dev]
debug = false

[workspace]
EOF
    rm -f "$folder/Cargo.lock"
    cargo run --quiet --manifest-path "$folder/Cargo.toml"
  done
}
