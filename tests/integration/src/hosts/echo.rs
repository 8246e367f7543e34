//! Two programs that test a TCP connection over a net: an echo server, and a client that counts.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

/// Echoes each line of each connection.
pub fn run_server(port: &str) {
    let listener = TcpListener::bind(("0.0.0.0", port.parse::<u16>().unwrap())).unwrap();
    println!("listening");
    for stream in listener.incoming().flatten() {
        std::thread::spawn(move || {
            let mut answer = stream.try_clone().unwrap();
            for line in BufReader::new(stream).lines().map_while(Result::ok) {
                if answer.write_all(format!("{line}\n").as_bytes()).is_err() {
                    return;
                }
            }
        });
    }
}

/// Connects, sends 1, 2, 3 … and prints each answer. Prints how the connection breaks, and exits with 3.
///
/// # Panics
/// On an unexpected answer.
pub fn run_client(to: &str) {
    let stream = TcpStream::connect(to).unwrap_or_else(|error| exit_broken("connect", &error));
    stream.set_nodelay(true).unwrap();
    let mut answers = BufReader::new(stream.try_clone().unwrap());
    let mut stream = stream;
    for number in 1u64.. {
        if let Err(error) = stream.write_all(format!("{number}\n").as_bytes()) {
            exit_broken("write", &error);
        }
        let mut line = String::new();
        match answers.read_line(&mut line) {
            Ok(0) => exit_broken("read", &std::io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => assert_eq!(line.trim(), number.to_string()),
            Err(error) => exit_broken("read", &error),
        }
        println!("{number}");
        // The rate is unimportant: tests only check that the count advances.
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn exit_broken(what: &str, error: &std::io::Error) -> ! {
    println!("broken: {what}: {error}");
    std::process::exit(3);
}
