publish() {
  local source=example.test/Demo@v$1
  mkdir -p "$source/sub"
  echo 'module example.test/Demo' >"$source/go.mod"
  echo "$1" >"$source/version"
  echo 'package sub' >"$source/sub/sub.go"
  publish_module example.test/Demo "v$1"
}

# Publishes a program that requires version 1.0.0, in a later tile of the checksum log.
publish_tool() { # NAME
  local source=example.test/$1@v1.0.0
  mkdir -p "$source"
  printf 'module example.test/%s\nrequire example.test/Demo v1.0.0\n' "$1" >"$source/go.mod"
  echo 'package main; import _ "example.test/Demo/sub"; func main() {}' >"$source/main.go"
  OTHER_RECORDS=300 publish_module "example.test/$1" v1.0.0
}

publish_module() { # MODULE VERSION
  local versions=$ROOT/${1/D/!d}/@v
  mkdir -p "$versions"
  cp "$1@$2/go.mod" "$versions/$2.mod"
  zip -qrD "$versions/$2.zip" "$1@$2"
  echo "{\"Version\":\"$2\"}" >"$versions/$2.info"
  echo "$2" >>"$versions/list"
  python3 "$SCRIPTS/sumdb.py" "$1" "$2"
}

remove() { rm -r "$ROOT/example.test"; }

# go sends credentials only over HTTPS. Newer versions match the port of a machine, and older ones only its host.
run_go() {
  printf "machine %s login ci password $TOKEN\n" 127.0.0.1 "$(cut -d/ -f3 <<<"$HTTPS")" >.netrc
  GOPROXY=$HTTPS SSL_CERT_FILE=$CA GOSUMDB=$(cat "$ROOT/sumdb/verifier") \
    GOTOOLCHAIN=local GOFLAGS=-modcacherw go "$@"
  ls go/pkg/mod/cache/download/sumdb/localhost/lookup/example.test/*
  cat go/pkg/mod/example.test/*/version
}

with_go() { run_go mod download example.test/Demo@latest; }

# go asks for each prefix of the package's path.
with_go_get() {
  echo 'module app' >go.mod
  run_go get example.test/Demo/sub@latest
}

with_go_install() { GOCACHE=$ROOT/built run_go install "example.test/$1@v1.0.0"; }

# The tool requires 1.0.0, so go reads that version's go.mod.
with_go_override() {
  printf 'module app\nrequire example.test/tool v1.0.0\n' >go.mod
  run_go get example.test/Demo@v1.1.0
}
