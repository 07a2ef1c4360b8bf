# A repository whose `metadata-url` begins with a slash, and one where it is absolute.
export COMPOSER_ALLOW_SUPERUSER=1
base_url=

publish() {
  mkdir -p demo "$root/p2/team"
  echo "$1" >demo/version
  tar -cf "$root/demo-$1.tar" demo
  printf '{"metadata-url": "%s"}' "$base_url/p2/%package%.json" >"$root/packages.json"
  printf '{"packages": {"team/demo": [{"name": "team/demo", "version": "%s", "dist": {"type": "tar", "url": "%s"}}]}}' \
    "$1" "$ORIGIN/demo-$1.tar" >"$root/p2/team/demo.json"
}

client() {
  printf '{"require": {"team/demo": "*"}, "repositories": [{"packagist": false}, {"type": "composer", "url": "%s"}]}' \
    "$CACHE/composer" >composer.json
  composer config "http-basic.${CACHE#*//}" ci "$TOKEN"
  composer update --no-interaction --no-audit -vvv
  cp vendor/team/demo/version got
}

check() {
  start ''
  fails_with 'could not be found in any version'
  grep -F "$CACHE/p2/team/demo.json" output || fail "the client kept the mirror's name"
  base_url=$ORIGIN
  bypasses demo-2.0.0.tar '9001.*(refused|connect)'
}
