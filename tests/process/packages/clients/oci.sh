serve() {
  cat >registry.yaml <<END
version: 0.1
log: { level: error, accesslog: { disabled: true } }
storage: { filesystem: { rootdirectory: $ROOT } }
http: { addr: "127.0.0.1:$PORT" }
END
  exec docker-registry serve registry.yaml
}

publish() {
  echo "$1" >version
  head -c 2M /dev/urandom >filler
  tar czf layer.tgz version filler
  skopeo --insecure-policy copy --dest-tls-verify=false tarball:layer.tgz "docker://127.0.0.1:$PORT/team/demo:latest"
}

remove() { rm -r "$ROOT/docker/registry/v2/repositories/team/demo/_manifests/tags/latest"; }

# Without $NAME_MIRROR, the node has to select the mirror.
registry_url() { if [ "${NAME_MIRROR:-}" ]; then echo "$URL"; else echo "http://$NODE"; fi; }

print_version() { tar xzOf "$(find "$1" -type f -size +1M)" version; }

with_skopeo() {
  skopeo login --authfile auth.json --tls-verify=false --username ci --password "$TOKEN" "$NODE"
  skopeo --insecure-policy copy --authfile auth.json --src-tls-verify=false "docker://$(registry_url | cut -d/ -f3-)/team/demo:latest" dir:image
  print_version image
}

# Runs a daemon of its own, which needs root.
start_containerd() {
  printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n' >config.toml
  containerd --config config.toml --root "$PWD/root" --state "$PWD/state" --address "$PWD/socket" >log 2>&1 &
  trap 'kill $!; wait' EXIT
  until [ -S socket ]; do kill -0 $!; sleep 0.1; done
}

with_containerd() {
  # The image has its original name, which containerd sends as `?ns=`.
  local registry=${ORIGIN#*//}
  mkdir -p "hosts/$registry"
  printf 'server = "%s"\n[host]\n' "$(registry_url)" >"hosts/$registry/hosts.toml"
  start_containerd
  ctr --address "$PWD/socket" content fetch --hosts-dir hosts --user "ci:$TOKEN" "$registry/team/demo:latest"
  print_version root/io.containerd.content.v1.content
}

# Accepts only the type that the manifest has.
with_one_media_type() {
  curl --fail --oauth2-bearer "$TOKEN" --header 'Accept: application/vnd.oci.image.manifest.v1+json' "$URL/v2/team/demo/manifests/latest" >&2
  with_skopeo
}

# A key pair and these options keep cosign from contacting any public service.
sign() {
  export COSIGN_PASSWORD=
  cosign generate-key-pair --output-key-prefix "$ROOT/cosign"
  cosign sign --yes --key "$ROOT/cosign.key" --use-signing-config=false --new-bundle-format=false --tlog-upload=false "127.0.0.1:$PORT/team/demo:latest"
}

with_cosign() {
  cosign verify --key "$ROOT/cosign.pub" --insecure-ignore-tlog --registry-username ci --registry-password "$TOKEN" "${URL#*//}/team/demo:latest"
  with_skopeo
}
