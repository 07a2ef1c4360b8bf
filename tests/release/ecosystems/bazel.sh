# A module registry whose archives are on another server.
node_flags=(--mirror "releases:files=$DOWNLOADS")
export JAVA_HOME=$tools/bazel/lib/jvm
"$JAVA_HOME/bin/keytool" -importcert -noprompt -file ca.pem -keystore trust -storepass password

bazel() {
  "$tools/bazel/bin/bazel" --nosystem_rc --output_user_root="$HOME.bazel" --install_base="$work/install" \
    --host_jvm_args={-XX:TieredStopAtLevel=1,-Djavax.net.ssl.trustStore="$work/trust",-Djavax.net.ssl.trustStorePassword=password} "$@"
}

add_module() { # add_module NAME VERSION
  local folder=$root/modules/$1/$2
  mkdir -p "$folder"
  echo "module(name = '$1', version = '$2')" >"$folder/MODULE.bazel"
  echo "$2" >"$folder/version"
  tar -C "$folder" -czf "$root/$1-$2.tar.gz" MODULE.bazel version
  printf '{"url": "%s", "integrity": "sha256-%s"}' "$DOWNLOADS/$1-$2.tar.gz" \
    "$(openssl sha256 -binary "$root/$1-$2.tar.gz" | base64)" >"$folder/source.json"
  echo '{"yanked_versions": {}}' >"$folder/../metadata.json"
}

publish() {
  wanted=$1
  echo '{"mirrors": []}' >"$root/bazel_registry.json"
  add_module demo "$1"
  # Bazel also resolves its own dependencies, for which empty modules are enough.
  sed -nE 's/^bazel_dep\(name = "([^"]+)", version = "([^"]+)".*/\1 \2/p' install/embedded_tools/MODULE.bazel |
    while read -r module version; do add_module "$module" "$version"; done
}

client() {
  echo "bazel_dep(name = 'demo', version = '$wanted')" >MODULE.bazel
  echo "common --registry=$ORIGIN" >.bazelrc
  recipe Bazel
  grep "$ORIGIN/modules/demo" MODULE.bazel.lock
  cp "$HOME".bazel/*/external/demo+/version got
}

check() {
  # This unpacks the folder `install`.
  HOME=$work/first bazel version
  works
}
