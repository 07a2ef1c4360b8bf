# The build of the tests, for tests/quick, tests/run, tests/tools/simulate and tests/long. Source this file in the root of the checkout.

# With other packages or features, cargo would build half of the dependencies again.
all=(--workspace --all-features)
test_compiler=$PWD/tests/tools/rustc
# tests/tools/rustc optimizes only a build that is not incremental.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

with_test_build() { # with_test_build CARGO_ARGUMENT...
  RUSTC_WORKSPACE_WRAPPER=$test_compiler cargo "$@"
}

# Builds and lints the programs, the examples and all tests.
build_tests() {
  # The parts of a release check would wait for cargo's lock while one of them builds the planted bugs.
  [ -z "${TESTS_ARE_BUILT:-}" ] || return 0
  mkdir -p target
  with_test_build nextest list "${all[@]}" --list-type binaries-only --message-format json >"target/tests.json.$$"
  # Another part of tests/long may be reading it.
  mv "target/tests.json.$$" target/tests.json
}

# Runs tests from `build_tests`. It takes no lock of cargo, so other builds can go on.
run_tests() { # run_tests PROFILE [NEXTEST_ARGUMENT]...
  cargo nextest run --binaries-metadata target/tests.json --profile "$@"
}

install_nextest() {
  # Optimizing it would take longer than its work here.
  command -v cargo-nextest >/dev/null ||
    CARGO_PROFILE_DEV_DEBUG=0 cargo install --quiet --locked --debug cargo-nextest@0.9.155
}

missing=()
need() { # need COMMAND DEBIAN_PACKAGE
  command -v "$1" >/dev/null || missing+=("$2")
}

# Installs the packages that `need` has not found.
install_missing() {
  ((${#missing[@]})) || return 0
  local sudo
  sudo=$([ "$(id -u)" = 0 ] || echo sudo)
  $sudo apt-get update -qq
  $sudo apt-get install -y -qq --no-install-recommends "${missing[@]}"
}
