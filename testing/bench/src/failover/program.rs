use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

use crate::Failure;

/// Runs a replica that starts at once, and responds to health checks until it is killed.
pub(crate) fn serve() -> Result<(), Failure> {
    let variable = |name: &str| std::env::var(name).map_err(|_| format!("{name} is not set"));
    let listener = TcpListener::bind(format!("{}:{}", variable("ICEFIELD_ADDRESS")?, variable("PORT_HTTP")?))?;
    for connection in listener.incoming().flatten() {
        std::thread::spawn(|| respond(connection));
    }
    Ok(())
}

fn respond(mut connection: TcpStream) -> io::Result<()> {
    for line in BufReader::new(&connection).lines() {
        if line?.is_empty() {
            break;
        }
    }
    connection.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
}
