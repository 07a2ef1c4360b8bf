nginx_rules='types { application/json json; } try_files $uri.json $uri =404;'
export npm_config_globalconfig=/dev/null npm_config_update_notifier=false npm_config_audit=false npm_config_fetch_retries=0

serve_verdaccio() {
  cat >"$ROOT/verdaccio.yaml" <<'END'
storage: storage
uplinks: {}
web: { enable: false }
packages: { '**': { access: $all, publish: $all } }
log: { type: stdout, level: error }
END
  exec verdaccio --config "$ROOT/verdaccio.yaml" --listen "127.0.0.1:$PORT"
}

publish() {
  publish_package @scope/library "$1" '{}'
  publish_package demo "$1" "{\"@scope/library\":\"$1\"}"
}

publish_package() { # NAME VERSION DEPENDENCIES
  local fields="\"name\":\"$1\",\"version\":\"$2\",\"dependencies\":$3" tarball=$1/$2.tgz
  mkdir -p package "$ROOT/$1"
  echo "{$fields}" >package/package.json
  echo "$2" >package/version
  tar czf "$ROOT/$tarball" package
  if [ -e "$ROOT/verdaccio.yaml" ]; then
    npm publish --registry "http://127.0.0.1:$PORT" "--//127.0.0.1:$PORT/:_authToken=none" "$ROOT/$tarball"
    return
  fi
  printf '"%s":{%s,"dist":{"tarball":"%s","shasum":"%.40s"}}\n' \
    "$2" "$fields" "$ORIGIN/$tarball" "$(sha1sum <"$ROOT/$tarball")" >>"$ROOT/$1/versions"
  printf '{"name":"%s","dist-tags":{"latest":"%s"},"versions":{%s}}' "$1" "$2" "$(paste -sd, "$ROOT/$1/versions")" >"$ROOT/$1.json"
}

install_with() {
  printf '%s\n' "registry=http://$NODE/npm/" "//$NODE/npm/:_authToken=$TOKEN" >.npmrc
  echo '{"dependencies":{"demo":"^1.0.0"}}' >package.json
  "$@"
  cat node_modules/demo/version
}

with_npm() { install_with npm install; }
with_npm_ci() { install_with sh -c 'npm install --package-lock-only && npm ci --cache empty'; }
with_pnpm() { install_with pnpm install; }
