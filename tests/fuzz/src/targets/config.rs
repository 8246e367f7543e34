//! dc.toml: any text is either a valid configuration, or has errors at positions within it.

use dc_config::{ConfigError, SiteConfig, UserDirs};
use dc_net::PeerName;
use std::path::Path;

fn parse(data: &[u8]) -> Result<SiteConfig, ConfigError> {
    let user_dirs = UserDirs { state_home: Some("/s".into()), ..UserDirs::default() };
    SiteConfig::parse(Path::new("/d/dc.toml"), data, &user_dirs)
}

pub fn run(data: &[u8]) {
    let config = match parse(data) {
        Ok(config) => config,
        Err(ConfigError::Mistakes { mistakes, .. }) => {
            assert!(!mistakes.is_empty(), "refused without a reason");
            let lines = data.split(|byte| *byte == b'\n').count();
            for mistake in &mistakes {
                assert!((1..=lines).contains(&mistake.line) && mistake.column > 0, "{mistake:?}");
                assert!(
                    !mistake.message.is_empty() && !mistake.message.contains(char::is_control),
                    "{mistake:?}"
                );
            }
            return;
        }
        Err(error) => panic!("{error}"),
    };
    let node = PeerName::parse("n1").expect("a name");
    let _ = config.node_settings(&node, "host");
    // The printed configuration must parse to the same entries. Paths are valid UTF-8 here, because the file is.
    let text = config.to_toml(None);
    let again = parse(text.as_bytes()).unwrap_or_else(|error| panic!("{error} in\n{text}"));
    assert_eq!(again.entries, config.entries);
}

pub fn seeds() -> Vec<Vec<u8>> {
    let full = "[cluster]\nname = \"ocean\"\n[scheduler]\nlisten = \"*:7700\"\naddress = \"head:7700\"\nstate = \"s\"\n\
        lease = \"1500ms\"\njobs_max = 1_000\nsubmit_bytes_max = \"1G\"\nusers = \"everyone\"\n[node]\n\
        address = \"%n.x\"\nstate = \"/a/%n\"\ncpus = \"0-3\"\nmemory = \"8G\"\n[checkpoints]\nkeep = \"shared\"\n\
        shared_dir = \"/c\"\n[streams]\nrelay = \"h:1\"\n[client]\nconnect_timeout = \"3s\"\n";
    let nodes = "[[nodes]]\nname = \"n[1-2],m\"\nspeed = 2.5\npartner = \"n3\"\n[[nodes]]\nname = \"n3\"\n\
        topology = \"synthetic: pack:2 core:4 pu:1\"\nkill = \"cgroup2\"\naddress = \"[fd00::3]:9\"\nscheduler = \"./s\"\n";
    let odd = "scheduler = { lease = 0x10, \"keys\\u0041\" = '''a\nb''', x = [1, { y = 1979-05-27 }] }\n";
    [full, nodes, odd, ""].iter().map(|text| text.as_bytes().to_vec()).collect()
}
