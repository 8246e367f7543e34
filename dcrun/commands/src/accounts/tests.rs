//! Sequences of commands on a site in memory, with the dump after them.

use super::*;
use dc_model::cluster::definitions::{AccountDefinition, SiteDefinitions};

/// A site whose dc.toml has the account `lab` with the user `eve`.
fn editor() -> AccountEditor {
    let mut site = SiteDefinitions::default();
    let users = Some(vec!["eve".to_owned()]);
    site.of_file.accounts.push(AccountDefinition { users, ..AccountDefinition::new("lab".to_owned()) });
    AccountEditor::new(AccountCatalog::new(&site, &[], 2))
}

fn apply(editor: &mut AccountEditor, commands: &str) -> Result<(), AccountError> {
    for command in commands.split(';') {
        let words: Vec<String> = command.split_whitespace().map(str::to_owned).collect();
        let verb = match &*words[0] {
            "add" => Verb::Add,
            "modify" => Verb::Modify,
            _ => Verb::Delete,
        };
        let entity = clap::ValueEnum::from_str(&words[1], false).unwrap();
        ChangeRequest::parse(verb, entity, &words[2..])?.apply(editor, "c")?;
        editor.changes()?;
    }
    Ok(())
}

const SITE: &str =
    "add qos low; add qos high priority=5 preempt=low MaxTRESPU=cpu=8 GraceTime=30 Flags=OverPartQOS;
    add account Phys GrpTRES=cpu=64,mem=100G MaxWall=2-0 GrpTRESMins=cpu=90 per_user.gpus:a100=1;
    add account sub parent=phys; add user ann account=phys,sub defaultaccount=sub qos+=high;
    add user eve account=sub; modify account root set MaxJobs=50; modify account phys qos+=low";

#[test]
fn a_dump_has_all_settings_and_loads_again() {
    let mut made = editor();
    apply(&mut made, SITE).unwrap();
    let dump = format_dump(made.catalog(), "c");
    let wanted = "\
QOS - 'high':Flags='OverPartQOS':GraceTime=00:00:30:MaxTRESPerUser=cpu=8:Priority=5:Preempt='low'
QOS - 'low':Priority=0
Cluster - 'c':Fairshare=1:MaxJobs=50
Parent - 'root'
Account - 'lab':Fairshare=1
Account - 'phys':GrpTRESMins=cpu=90:Fairshare=1:GrpTRES=cpu=64,mem=100G:MaxWallDurationPerJob=2-00:00:00:\
'per_user.gpus:a100'=1:QOS='-high,+low,+normal'
Parent - 'lab'
User - 'eve':DefaultAccount='lab':Fairshare=1
Parent - 'phys'
User - 'ann':DefaultAccount='sub':Fairshare=1:QOS='+high,+low,+normal'
Account - 'sub':Fairshare=1
Parent - 'sub'
User - 'ann':DefaultAccount='sub':Fairshare=1:QOS='+high,+low,+normal'
User - 'eve':DefaultAccount='lab':Fairshare=1
";
    assert_eq!(dump, wanted);
    let mut loaded = editor();
    dump::load_dump(&mut loaded, &dump, "c").unwrap();
    assert_eq!(loaded.changes().unwrap(), made.changes().unwrap());
}

#[test]
fn what_is_deleted_leaves_no_trace() {
    let mut made = editor();
    apply(&mut made, SITE).unwrap();
    apply(&mut made, "delete qos low; delete account phys; delete qos high").unwrap();
    let keys: Vec<String> = made.changes().unwrap().iter().map(|change| change.key().to_string()).collect();
    assert_eq!(keys, ["account root"]);
}

#[test]
fn the_default_qos_is_defined_when_another_preempts_it() {
    let mut made = editor();
    apply(&mut made, "add qos high preempt=normal").unwrap();
    let keys: Vec<String> = made.changes().unwrap().iter().map(|change| change.key().to_string()).collect();
    assert_eq!(keys, ["QOS high", "QOS normal"]);
}

#[test]
fn a_budget_that_gets_use_back_is_named() {
    let mut made = editor();
    apply(&mut made, SITE).unwrap();
    let mut later = AccountEditor::new(made.catalog().clone());
    apply(&mut later, "delete account sub").unwrap();
    assert_eq!(
        later.warnings(),
        ["what sub has used no longer counts against the budget of phys: lower that by as much"]
    );
}

#[test]
fn a_refusal_names_its_cause() {
    for (commands, wanted) in [
        ("modify account lab set MaxJobs=1", "account lab is defined in dc.toml"),
        ("delete user eve", "user eve in account lab is defined in dc.toml"),
        ("add user bob", "say to which account"),
        ("add user bob account=none", "account none does not exist"),
        ("add account a cluster=d", "no cluster is called d"),
        ("add account a MaxJobs=x", "MaxJobs=x: wanted a whole number"),
        ("add account a GrpWall=5", "GrpWall=5: dc has no such setting"),
        ("modify account phys set MaxJobs-=1", "only lists take += and -="),
        ("modify account phys set MaxWall=0", "wanted a time above 0"),
        ("add account a qos=none", "QOS none does not exist"),
        ("modify account phys set parent=sub", "account phys cannot be below itself"),
        ("modify user ann set defaultaccount=lab", "user ann is not in account lab"),
        ("modify user eve account=sub set defaultqos=high", "could not use its default QOS high"),
        ("modify user ann set defaultqos=high; delete qos high", "could not use its default QOS high"),
        ("delete user cluster=c", "say which user"),
        ("delete user ann maxjobs=4", "unknown condition maxjobs=4"),
        ("delete qos normal", "always exists"),
    ] {
        let mut made = editor();
        apply(&mut made, SITE).unwrap();
        let refusal = apply(&mut made, commands).unwrap_err().to_string();
        assert!(refusal.contains(wanted), "{commands}: {refusal}");
    }
}

#[test]
fn accounts_in_a_circle_can_be_deleted() {
    let mut site = SiteDefinitions::default();
    for (name, parent) in [("a", "b"), ("b", "a")] {
        let parent = Some(parent.to_owned());
        site.of_commands
            .accounts
            .push(AccountDefinition { parent, ..AccountDefinition::new(name.to_owned()) });
    }
    let mut made = AccountEditor::new(AccountCatalog::new(&site, &[], 2));
    apply(&mut made, "add qos low; delete account a").unwrap();
    assert_eq!(made.catalog().accounts().count(), 0);
}

#[test]
fn a_change_of_an_account_leaves_fixed_lists_and_other_budgets() {
    let mut made = editor();
    let commands = "add qos low,high; add account top; add account sub parent=top qos=low;
        add user ann account=top qos=low; add user bob account=top,sub qos+=normal; modify account top qos+=high;
        modify account top GrpTRESMins=cpu=100; modify account top GrpTRESMins=billing=500";
    apply(&mut made, commands).unwrap();
    let has_high = |account, user| made.catalog().allowed_qos(account, Some(user)).contains("high");
    assert_eq!(
        [has_high("top", "ann"), has_high("top", "bob"), has_high("sub", "bob")],
        [false, true, false]
    );
    assert_eq!(format_budgets(made.catalog().account("top").unwrap()), "cpu=100,billing=500");
    assert!(made.warnings()[0].contains("charge_per_core"));
    apply(&mut made, "modify account top GrpTRESMins=cpu=-1").unwrap();
    assert_eq!(format_budgets(made.catalog().account("top").unwrap()), "billing=500");
}
