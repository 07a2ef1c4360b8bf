# A forge that redirects to signed URLs on a download host, which is private here.
node_flags=(--private-origins)
releases=team/demo/releases

publish() {
  TAG=v$1
  mkdir -p "$root/$releases/download/$TAG" "$root/$releases/latest/download"
  echo "$1" >"$root/asset-$1"
  echo "$DOWNLOADS/asset-$1" >"$root/$releases/download/$TAG/demo.tar.redirect"
  echo "$ORIGIN/$releases/download/$TAG/demo.tar" >"$root/$releases/latest/download/demo.tar.redirect"
}

client() {
  recipe 'GitHub releases'
  cp demo.tar got
}

latest() { curl -sSf --netrc -o got "$CACHE/releases/$releases/latest/download/demo.tar"; }

download_twice() { # download_twice CONFIGURATION
  start "$1"
  gets 1.0.0
  outlive_rules
  gets 1.0.0
}

check() {
  works
  works latest
  download_twice "$(documented_rules)"
  (($(grep -c demo.tar requests) == 1)) || fail "the node asked the forge again"
  download_twice ''
  (($(grep -c demo.tar requests) > 1)) || fail "the rule saves nothing"
  stop_origin
  gets 1.0.0
}
