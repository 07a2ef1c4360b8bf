//! The other side: nginx, HAProxy and fcgiwrap, each with a configuration of its own in a temporary
//! folder.
//!
//! They are tuned like the nodes: keep-alive connections, no access log, and mutual TLS between servers.

use std::{
    fs::{self, File},
    net::SocketAddr,
    os::{fd::OwnedFd, unix::net::UnixListener},
    path::Path,
    process::{Command, Stdio},
};

use crate::process::{Process, free_addresses, path, server};

/// The start of `nginx.conf`. `user` matters only for root, whose workers could not read the folder otherwise.
const NGINX: &str = "daemon off;
user root;
worker_processes auto;
pid nginx.pid;
events { worker_connections 1024; }
http {
  access_log off;
  sendfile on;
  tcp_nopush on;
  keepalive_requests 1000000000;
  client_body_temp_path body;
  proxy_temp_path proxy;
  fastcgi_temp_path fastcgi;
  uwsgi_temp_path uwsgi;
  scgi_temp_path scgi;
";

/// A certificate and its key.
pub(crate) const CERTIFICATE: &str = "tls.pem";

/// Starts a new nginx in `folder/name`. `servers` writes the rest of its `http` block, for free
/// addresses.
pub(crate) fn nginx<const COUNT: usize>(
    folder: &Path,
    name: &str,
    servers: impl Fn(&[SocketAddr; COUNT]) -> String,
) -> (Process, [SocketAddr; COUNT]) {
    let (folder, addresses) = (folder.join(name), free_addresses());
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("nginx.conf"), format!("{NGINX}{}}}\n", servers(&addresses))).unwrap();
    let log = folder.join("log");
    let mut process = start(server(path("nginx")).arg("-p").arg(&folder).args(["-c", "nginx.conf", "-e", "log"]), &log);
    for address in addresses {
        process.until_listening(&log, address);
    }
    (process, addresses)
}

/// Writes a self-signed certificate for both ends, and returns nginx's directives for TLS on `addresses`.
pub(crate) fn tls(folder: &Path, addresses: &[SocketAddr]) -> String {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let pem = folder.join(CERTIFICATE);
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let (pem, listen) = (pem.display(), addresses.iter().map(|address| format!("listen {address} ssl;\n")));
    listen.collect::<String>()
        + &format!("ssl_certificate {pem}; ssl_certificate_key {pem}; ssl_client_certificate {pem};")
}

/// Starts an HAProxy that sends all requests for a URL to the same one of `servers`, which have the
/// certificate of [`tls`].
pub(crate) fn haproxy(folder: &Path, servers: &[SocketAddr]) -> (Process, SocketAddr) {
    let ([address], pem) = (free_addresses(), folder.join(CERTIFICATE));
    let mut text = format!(
        "defaults\n  mode http\n  timeout connect 5s\n  timeout client 60s\n  timeout server 60s\n\
         frontend door\n  bind {address}\n  default_backend nodes\n\
         backend nodes\n  balance uri\n  hash-type consistent\n  http-reuse always\n"
    );
    for (number, server) in servers.iter().enumerate() {
        let pem = pem.display();
        text += &format!("  server node-{number} {server} ssl verify required ca-file {pem} crt {pem}\n");
    }
    let [config, log] = ["haproxy.cfg", "haproxy.log"].map(|name| folder.join(name));
    fs::write(&config, text).unwrap();
    let mut process = start(server(path("haproxy")).args(["-db", "-f"]).arg(config), &log);
    process.until_listening(&log, address);
    (process, address)
}

/// Starts `count` processes that run CGI programs, behind the socket `folder/cgi`. One could start
/// the others (`-c`), but would not stop them.
pub(crate) fn fcgiwrap(folder: &Path, count: usize) -> Vec<Process> {
    let listener = OwnedFd::from(UnixListener::bind(folder.join("cgi")).unwrap());
    let start = |_| {
        let mut fcgiwrap = server(path("fcgiwrap"));
        Process::start(fcgiwrap.stdin(listener.try_clone().unwrap()).stdout(Stdio::null()).stderr(Stdio::null()))
    };
    (0..count).map(start).collect()
}

fn start(command: &mut Command, log: &Path) -> Process {
    let output = File::create(log).unwrap();
    Process::start(command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output))
}
