# What the scripts of all kinds share; see ../installs.rs. tests/field runs them too.
set -o pipefail
PATH=$PATH:/usr/sbin
mkdir -p "$ROOT"

sha256() { sha256sum "$1" | cut -d' ' -f1; }
url_with_login() { echo "${URL%%//*}//ci:$TOKEN@${URL#*//}"; }

# Further directives for the server.
nginx_rules=

serve() {
  cat >nginx.conf <<END
daemon off; master_process off; pid nginx.pid;
events {}
http {
  access_log off; log_not_found off;
  $(printf '%s_temp_path temp; ' client_body proxy fastcgi uwsgi scgi)
  server { listen 127.0.0.1:$PORT; root $ROOT; $nginx_rules }
}
END
  exec nginx -e stderr -p "$PWD" -c nginx.conf
}

# The publication time of a release.
published() { date --utc --date "${PUBLISHED:-1 year ago}" +%FT%T.%3NZ; }
