//! The requests of PMI-1 that go to the gang's services, and their answers.

use crate::pmix::protocol::{MpiServiceReply, MpiServiceRequest, MpiSpawnRequest, SpawnProgram};

/// The first byte of a published value that is text: PMIx's type code for a string.
const TEXT_VALUE_TAG: u8 = 3;
/// Maximum total size of the lines of a spawn request.
const SPAWN_REQUEST_BYTES_MAX: usize = 4 << 20;

/// Parses a line such as `cmd=publish_name service=sea port=P`. Names may contain spaces.
pub fn parse_request(line: &str) -> Option<MpiServiceRequest> {
    let (command, rest) = line.split_once(" service=")?;
    Some(match command {
        "cmd=publish_name" => {
            let (name, port) = rest.rsplit_once(" port=")?;
            MpiServiceRequest::Publish {
                name: name.into(),
                value: [&[TEXT_VALUE_TAG], port.as_bytes()].concat(),
                is_once: false,
            }
        }
        "cmd=lookup_name" => MpiServiceRequest::Lookup { name: rest.into(), waits: false },
        "cmd=unpublish_name" => MpiServiceRequest::Unpublish { name: rest.into() },
        _ => return None,
    })
}

pub fn format_reply(request: &MpiServiceRequest, reply: &MpiServiceReply) -> String {
    let command = match request {
        MpiServiceRequest::Publish { .. } => "publish",
        MpiServiceRequest::Lookup { .. } | MpiServiceRequest::Addresses(_) => "lookup",
        MpiServiceRequest::Unpublish { .. } => "unpublish",
        MpiServiceRequest::MpiSpawnRequest(_) => "spawn",
    };
    let result = match reply {
        MpiServiceReply::Done(value) if !value.is_empty() => {
            format!("rc=0 port={}", String::from_utf8_lossy(&value[1..]))
        }
        MpiServiceReply::Done(_) | MpiServiceReply::Spawned(_) => "rc=0".to_owned(),
        MpiServiceReply::NotFound => "rc=1 msg=service_not_found".to_owned(),
        MpiServiceReply::Exists => "rc=1 msg=key_already_present".to_owned(),
        MpiServiceReply::Failed => "rc=1 msg=failed".to_owned(),
    };
    format!("cmd={command}_result {result}\n")
}

/// Parses a spawn request: for each program, lines of `name=value` from `mcmd=spawn` to `endcmd`.
#[derive(Default, Debug)]
pub struct PmiSpawnParser {
    spawn: MpiSpawnRequest,
    program: SpawnProgram,
    programs: usize,
    /// The last `preput_key` or `info_key`, to which the next value belongs.
    key: Vec<u8>,
    bytes: usize,
}

impl PmiSpawnParser {
    /// Parses one line of a PMI spawn request, and returns the request once its last line is read. A request that is
    /// too long is returned without programs, so that it is refused.
    pub fn on_line(&mut self, line: &[u8]) -> Option<MpiSpawnRequest> {
        self.bytes += line.len();
        if line == b"endcmd" {
            self.spawn.programs.push(std::mem::take(&mut self.program));
            let is_whole = self.spawn.programs.len() >= self.programs;
            let spawn = if is_whole { Some(std::mem::take(&mut self.spawn)) } else { None };
            return spawn.map(|spawn| {
                if self.bytes > SPAWN_REQUEST_BYTES_MAX { MpiSpawnRequest::default() } else { spawn }
            });
        }
        let at =
            line.iter().position(|byte| *byte == b'=').filter(|_| self.bytes <= SPAWN_REQUEST_BYTES_MAX)?;
        let name = std::str::from_utf8(&line[..at]).ok()?;
        let value = line[at + 1..].to_vec();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match (name.trim_end_matches(|c: char| c.is_ascii_digit()), &self.key[..]) {
            ("execname", _) => self.program.name = value,
            ("nprocs", _) => self.program.count = text(&value).parse().unwrap_or(0),
            ("totspawns", _) => self.programs = text(&value).parse().unwrap_or(1),
            ("arg", _) => self.program.args.push(value),
            ("preput_key_" | "info_key_", _) => self.key = value,
            ("preput_val_", key) => self.spawn.values.push((text(key), text(&value))),
            ("info_val_", b"wdir") => self.program.directory = value,
            ("info_val_", b"path") => self.program.path = value,
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spawn_of_two_programs_is_parsed() {
        let text = "mcmd=spawn\nnprocs=2\nexecname=a b\ntotspawns=2\nspawnssofar=1\narg1=x=1 y\narg2=\nargcnt=2\n\
                    preput_num=1\npreput_key_0=PORT\npreput_val_0=p#1\ninfo_num=1\ninfo_key_0=wdir\ninfo_val_0=/d\nendcmd\n\
                    mcmd=spawn\nnprocs=1\nexecname=c\ntotspawns=2\nspawnssofar=2\nendcmd";
        let mut lines = PmiSpawnParser::default();
        let spawns: Vec<MpiSpawnRequest> =
            text.lines().filter_map(|line| lines.on_line(line.as_bytes())).collect();
        let program =
            |name: &str, count| SpawnProgram { name: name.into(), count, ..SpawnProgram::default() };
        let first =
            SpawnProgram { args: vec!["x=1 y".into(), vec![]], directory: "/d".into(), ..program("a b", 2) };
        let values = vec![("PORT".to_owned(), "p#1".to_owned())];
        assert_eq!(
            spawns,
            [MpiSpawnRequest { programs: vec![first, program("c", 1)], values, strands_others: false }]
        );
    }

    #[test]
    fn lookup_returns_published_port() {
        let Some(MpiServiceRequest::Publish { name, value, .. }) =
            parse_request("cmd=publish_name service=a b port=p#1")
        else {
            panic!()
        };
        let lookup = parse_request("cmd=lookup_name service=a b").unwrap();
        assert_eq!(lookup, MpiServiceRequest::Lookup { name, waits: false });
        assert_eq!(format_reply(&lookup, &MpiServiceReply::Done(value)), "cmd=lookup_result rc=0 port=p#1\n");
    }
}
