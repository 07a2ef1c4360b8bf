nginx_rules='types { application/json json; } try_files $uri.json $uri =404;'
export npm_config_globalconfig=/dev/null npm_config_update_notifier=false npm_config_audit=false npm_config_fetch_retries=0
# By default pnpm avoids versions that are less than a day old.
export pnpm_config_update_notifier=false pnpm_config_fetch_retries=0 pnpm_config_minimum_release_age=0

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
  [ -d "$ROOT/ms" ] || publish_bundled ms
  publish_new @scope/library "$1" '{"ms":"*"}'
  publish_new demo "$1" "{\"@scope/library\":\"$1\"}"
}

# Publishes one of npm's own dependencies.
publish_bundled() {
  local manifest
  manifest=$(cd "$(dirname "$(realpath "$(command -v npm)")")" && node -p "require.resolve('$1/package.json')")
  cp -rL "$(dirname "$manifest")" package
  publish_package "$1" "$(node -p "require('$manifest').version")" '{}'
}

publish_new() { # NAME VERSION DEPENDENCIES
  mkdir package
  echo "{\"name\":\"$1\",\"version\":\"$2\",\"dependencies\":$3}" >package/package.json
  echo "$2" >package/version
  publish_package "$@"
}

publish_package() { # NAME VERSION DEPENDENCIES
  local fields="\"name\":\"$1\",\"version\":\"$2\",\"dependencies\":$3" tarball=$1/$2.tgz
  mkdir -p "$ROOT/$1"
  tar czf "$ROOT/$tarball" --remove-files package
  if [ -e "$ROOT/verdaccio.yaml" ]; then
    npm publish --registry "http://127.0.0.1:$PORT" "--//127.0.0.1:$PORT/:_authToken=none" "$ROOT/$tarball"
    return
  fi
  printf '"%s":{%s,"dist":{"tarball":"%s","shasum":"%.40s"}}\n' \
    "$2" "$fields" "$ORIGIN/$tarball" "$(sha1sum <"$ROOT/$tarball")" >>"$ROOT/$1/versions"
  echo "\"$2\":\"$(published)\"" >>"$ROOT/$1/times"
  printf '{"name":"%s","dist-tags":{"latest":"%s"},"versions":{%s},"time":{%s}}' \
    "$1" "$2" "$(paste -sd, "$ROOT/$1/versions")" "$(paste -sd, "$ROOT/$1/times")" >"$ROOT/$1.json"
}

remove() { rm -rf "$ROOT"/{demo,demo.json,storage/demo}; }

install_with() {
  printf '%s\n' "registry=$URL/" "${URL#*:}/:_authToken=$TOKEN" >.npmrc
  echo '{"dependencies":{"demo":"^1.0.0"}}' >package.json
  "$@"
  cat node_modules/demo/version
}

with_npm() { install_with npm install; }
with_npm_ci() { install_with sh -c 'npm install --package-lock-only && npm ci --cache empty'; }
with_pnpm() { install_with pnpm install; }
# For root, the cache of yarn is outside the home folder.
with_yarn() { npm_config_always_auth=true npm_config_cafile=$CA install_with yarn install --registry "$URL/" --cache-folder cache; }
with_bun() { install_with bun install; }

# Installs from the lock file that the last direct run has made.
with_npm_origin_lock() {
  if [ "$URL" = "$ORIGIN" ]; then
    with_npm
    cp package-lock.json "$ROOT"
  else
    sed -E "s|$ORIGIN|$URL|; /\/-\//! s|/[^/]*\.tgz|/-&|" "$ROOT/package-lock.json" >package-lock.json
    install_with npm ci
  fi
}

with_pnpm_origin_lock() {
  if [ "$URL" = "$ORIGIN" ]; then
    with_pnpm
    cp pnpm-lock.yaml "$ROOT"
  else
    sed -E 's/, tarball: [^}]*//' "$ROOT/pnpm-lock.yaml" >pnpm-lock.yaml
    install_with pnpm install --frozen-lockfile >&2
  fi
}
