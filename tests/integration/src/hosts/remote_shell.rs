//! A stand-in for ssh in `dcrun --hostfile`: a server that runs commands on its host, and its client. The connection is
//! the command's standard input and error, so a lost client shows as end of input.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};

const PORT: u16 = 7022;

/// Runs the command of each connection: a JSON array in its first line.
pub fn serve() {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).unwrap();
    println!("listening");
    for mut stream in listener.incoming().flatten() {
        std::thread::spawn(move || {
            // Read byte by byte: everything after this line is the command's input.
            let mut line = Vec::new();
            let mut byte = [0];
            while stream.read(&mut byte).is_ok_and(|count| count == 1) && byte != *b"\n" {
                line.push(byte[0]);
            }
            let words: Vec<String> = serde_json::from_slice(&line).unwrap();
            let end = || Stdio::from(OwnedFd::from(stream.try_clone().unwrap()));
            let mut command = Command::new(&words[0]);
            let started = command.args(&words[1..]).stdin(end()).stdout(Stdio::null()).stderr(end()).spawn();
            match started {
                Ok(mut child) => drop(child.wait()),
                Err(error) => drop(writeln!(stream, "{}: {error}", words[0])),
            }
            stream.shutdown(Shutdown::Both).ok();
        });
    }
}

/// Runs a command in a host with this process's standard input, and prints its standard error.
pub fn run_remote(host: &str, words: &[&str]) {
    let mut stream = TcpStream::connect((host, PORT)).unwrap_or_else(|error| {
        eprintln!("connect to host {host}: {error}");
        std::process::exit(255);
    });
    stream.write_all(format!("{}\n", serde_json::json!(words)).as_bytes()).unwrap();
    let answers = BufReader::new(stream.try_clone().unwrap());
    std::thread::spawn(move || {
        std::io::copy(&mut std::io::stdin(), &mut stream).ok();
        stream.shutdown(Shutdown::Write).ok();
    });
    answers.lines().map_while(Result::ok).for_each(|line| eprintln!("{line}"));
}
