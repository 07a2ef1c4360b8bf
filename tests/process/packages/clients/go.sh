publish() {
  local source=example.test/Demo@v$1 versions=$ROOT/'example.test/!demo/@v'
  mkdir -p "$source" "$versions"
  echo 'module example.test/Demo' | tee "$source/go.mod" >"$versions/v$1.mod"
  echo "$1" >"$source/version"
  zip -qrD "$versions/v$1.zip" "$source"
  echo "{\"Version\":\"v$1\"}" >"$versions/v$1.info"
  echo "v$1" >>"$versions/list"
}

with_go() {
  GOPROXY=http://$NODE/go GOSUMDB=off GOTOOLCHAIN=local GOFLAGS=-modcacherw go mod download example.test/Demo@latest
  cat go/pkg/mod/example.test/*/version
}
