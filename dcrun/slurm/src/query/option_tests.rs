//! Every option that the commands for lists and control accept is read by their code, unless a table says why it need
//! not be. clap refuses all others.

use super::{
    sacct, sacctmgr, sattach, scancel, scontrol, sdiag, seff, sinfo, sprio, squeue, sreport, sshare, sstat,
};
use crate::option_tests::assert_no_option_is_mistaken;
use clap::{ArgAction, Command, CommandFactory};
use std::path::Path;

/// The options that ask for what dc does anyway: the command, or none for all, the option, and the reason.
const ALREADY_SATISFIED: &[(&str, &str, &str)] = &[
    ("", "local", "there is no federation, so --local and --federation mean this cluster"),
    ("sacct", "allclusters", "the database has one cluster"),
    ("scancel", "ctld", "every request goes to the scheduler"),
    ("scontrol", "all", "no partition is hidden, so --all and --hide show the same"),
    ("sdiag", "all", "there is one report"),
    ("sinfo", "all", "no partition is hidden"),
    ("sinfo", "noconvert", "memory is always in megabytes"),
    ("squeue", "all", "no partition is hidden"),
];

fn commands() -> [Command; 14] {
    [
        sacct::SacctCli::command(),
        sacctmgr::SacctmgrCli::command(),
        sattach::SattachCli::command(),
        crate::sbcast::SbcastCli::command(),
        scancel::ScancelCli::command(),
        scontrol::ScontrolCli::command(),
        sdiag::SdiagCli::command(),
        seff::SeffCli::command(),
        sreport::SreportCli::command(),
        sinfo::SinfoCli::command(),
        sprio::SprioCli::command(),
        squeue::SqueueCli::command(),
        sshare::SshareCli::command(),
        sstat::SstatCli::command(),
    ]
}

/// The source of a command's files, and of the options that the commands share.
fn source_of(command: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut source = [include_str!("mod.rs"), include_str!("table.rs"), include_str!("json/mod.rs")].concat();
    for entry in [root.join("query"), root].iter().flat_map(|dir| dir.read_dir().unwrap()) {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().to_str().unwrap();
        if path.is_file() && stem.split('_').next() == Some(command) {
            source += &std::fs::read_to_string(&path).unwrap();
        }
    }
    source
}

/// The compiler does not report a field that only clap's derived code touches.
fn reads_field(source: &str, field: &str) -> bool {
    let continues_name = |c: char| c.is_alphanumeric() || c == '_' || c == '(';
    source.split(&format!(".{field}")).skip(1).any(|after| !after.starts_with(continues_name))
}

#[test]
fn no_option_of_the_other_commands_is_swallowed() {
    for command in commands() {
        let name = command.get_name();
        let source = source_of(name);
        for arg in command.get_arguments() {
            let field = arg.get_id().as_str();
            let is_answered_by_clap = matches!(arg.get_action(), ArgAction::Help | ArgAction::Version);
            let is_satisfied =
                ALREADY_SATISFIED.iter().any(|(of, option, _)| ["", name].contains(of) && *option == field);
            assert!(
                is_answered_by_clap || is_satisfied || reads_field(&source, field),
                "{name} swallows {field}"
            );
        }
    }
}

#[test]
fn no_option_of_the_other_commands_is_mistaken() {
    for command in commands() {
        assert_no_option_is_mistaken(command.get_name(), &command);
        command.debug_assert();
    }
}
