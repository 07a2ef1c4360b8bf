//! A real nginx in front of one server, with nothing but `proxy_pass`. A request with the cookie `nginx=login` or `nginx=limit` gets a
//! redirect to a login page, or 429.

use std::process::Stdio;

use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use super::{eventually, port};

/// It ends when this is dropped.
pub(crate) struct Nginx {
    pub(crate) port: u16,
    _child: Child,
    _folder: tempfile::TempDir,
}

impl Nginx {
    pub(crate) async fn before(address: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let port = port();
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path temp;")).concat();
        let settings = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
            http {{ {paths} access_log off; server {{
                listen 127.0.0.1:{port};
                location = /login {{ return 200 'Sign in'; }}
                location / {{
                    if ($cookie_nginx = login) {{ return 302 /login; }}
                    if ($cookie_nginx = limit) {{ return 429; }}
                    proxy_pass http://{address};
                }}
            }} }}"
        );
        std::fs::write(folder.path().join("nginx.conf"), settings).unwrap();
        let mut command = Command::new("/usr/sbin/nginx");
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(folder.path());
        let child = command.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("tests/run installs nginx");
        eventually("nginx listens", async || TcpStream::connect(("127.0.0.1", port)).await.is_ok()).await;
        Self { port, _child: child, _folder: folder }
    }
}
