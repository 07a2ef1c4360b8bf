//! The clients: wrk for load, and a single request.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
};

use crate::process::command;

/// Makes wrk print its results in a parsable form.
const REPORT: &str = "done = function(all, times)
  local failed = all.errors
  print('counted', all.requests, all.bytes, failed.connect + failed.read + failed.write + failed.status + failed.timeout,
    times:percentile(99))
end";

/// The results of a wrk run.
pub(crate) struct Load {
    pub(crate) requests: f64,
    pub(crate) bytes: f64,
    /// The 99th percentile of the latency.
    pub(crate) p99_ms: f64,
}

/// Runs wrk. `requests` is Lua code that defines what it sends.
pub(crate) fn load(folder: &Path, address: SocketAddr, requests: &str, connections: u32, seconds: u32) -> Load {
    let script = folder.join("report.lua");
    fs::write(&script, format!("{requests}\n{REPORT}")).unwrap();
    let mut wrk = command("wrk");
    wrk.args([
        "--threads=2",
        "--timeout=30s",
        &format!("--connections={connections}"),
        &format!("--duration={seconds}s"),
    ]);
    let output = wrk.arg("--script").arg(script).arg(format!("http://{address}/")).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let counted = text.lines().find_map(|line| line.strip_prefix("counted"));
    let counted: Vec<f64> =
        counted.unwrap_or_default().split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [requests, bytes, failed, p99_us] = counted[..] else { panic!("wrk printed no count: {text}") };
    assert!(failed == 0.0, "requests failed: {text}");
    Load { requests, bytes, p99_ms: p99_us / 1e3 }
}

/// Requests one file, and returns the head of the response and the length of its body.
pub(crate) fn get(address: SocketAddr, path: &str) -> (String, usize) {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET /{path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n").unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    let end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("a response has a head");
    let head = String::from_utf8_lossy(&response[..end]).to_lowercase();
    assert!(head.starts_with("http/1.1 200 "), "{address}/{path}: {head}");
    (head, response.len() - end - 4)
}
