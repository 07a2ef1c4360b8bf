# A chart repository with relative URLs, and one with absolute URLs.
PATH=$tools/kubernetes-helm/bin:$PATH
base_url=

publish() {
  mkdir -p demo
  printf '%s\n' 'apiVersion: v2' 'name: demo' "version: $1" >demo/Chart.yaml
  helm package demo --destination "$root"
  helm repo index "$root" --url "$base_url"
}

client() {
  recipe Helm
  helm show chart demo-*.tgz | sed -n 's/^version: //p' >got
}

check() {
  works
  is_stale_with ''
  base_url=$ORIGIN
  bypasses demo-2.0.0.tgz '9001.*connection refused'
}
