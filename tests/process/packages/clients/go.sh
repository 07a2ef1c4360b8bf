publish() {
  local source=example.test/Demo@v$1 versions=$ROOT/'example.test/!demo/@v'
  mkdir -p "$source/sub" "$versions"
  echo 'module example.test/Demo' | tee "$source/go.mod" >"$versions/v$1.mod"
  echo "$1" >"$source/version"
  echo 'package sub' >"$source/sub/sub.go"
  zip -qrD "$versions/v$1.zip" "$source"
  echo "{\"Version\":\"v$1\"}" >"$versions/v$1.info"
  echo "v$1" >>"$versions/list"
  python3 "$SCRIPTS/sumdb.py" "v$1"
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
