//! Options, variables, statuses, functions and commands: the manual pages list exactly what the programs
//! have. Each list is compared in both directions, and differences are named.

use dc_integration::{built_path, workspace_root};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

type WordSet = BTreeSet<String>;

fn read(path: &str) -> String {
    fs::read_to_string(workspace_root().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

fn run(name: &str, args: &[&str]) -> Output {
    Command::new(built_path(name)).args(args).output().unwrap()
}

/// Asserts that both lists are equal, and prints the difference if not.
fn assert_same(what: &str, one: (&str, &WordSet), other: (&str, &WordSet)) {
    assert!(!one.1.is_empty(), "{what}: nothing found in {}", one.0);
    let only_one: Vec<_> = one.1.difference(other.1).collect();
    let only_other: Vec<_> = other.1.difference(one.1).collect();
    assert!(
        only_one.is_empty() && only_other.is_empty(),
        "{what}: only in {}: {only_one:?}; only in {}: {only_other:?}",
        one.0,
        other.0
    );
}

/// The lines of a page's section (`Sh`) or subsection (`Ss`), from its title to the next of the same or a higher kind.
fn section<'a>(page: &'a str, kind: &str, title: &str) -> Vec<&'a str> {
    let head = format!(".{kind} {title}");
    let ends = |line: &str| line.starts_with(".Sh ") || (kind == "Ss" && line.starts_with(".Ss "));
    let mut lines = page.lines().skip_while(|line| line.trim_end() != head);
    assert!(lines.next().is_some(), "there is no {head:?} in the page");
    lines.take_while(|line| !ends(line)).collect()
}

/// The words of an mdoc macro line; quotes group words. `None` for a text line.
fn macro_words(line: &str) -> Option<Vec<String>> {
    let rest = line.strip_prefix('.')?;
    let quoted = |(i, part): (usize, &str)| match i % 2 {
        1 => vec![part.to_owned()],
        _ => part.split_whitespace().map(str::to_owned).collect(),
    };
    Some(rest.split('"').enumerate().flat_map(quoted).collect())
}

/// The word after each occurrence of a macro, such as every option after `Fl`.
fn after_macro(lines: &[&str], name: &str) -> WordSet {
    let mut found = WordSet::new();
    for words in lines.iter().filter_map(|line| macro_words(line)) {
        for pair in words.windows(2).filter(|pair| pair[0] == name) {
            found.insert(pair[1].clone());
        }
    }
    found
}

fn options_in_page(lines: &[&str]) -> WordSet {
    // `--` ends the options, and is not one itself.
    let names = after_macro(lines, "Fl").into_iter().filter(|name| name != "-");
    names.map(|name| format!("-{name}")).collect()
}

/// The options at the start of a help text's lines.
fn options_in_help(name: &str, args: &[&str]) -> WordSet {
    let output = run(name, &[args, &["--help"]].concat());
    assert!(output.status.success(), "{name} {args:?} --help: {}", output.status);
    let text = String::from_utf8(output.stdout).unwrap();
    // A wrapped description is indented further, and may begin with the name of an option.
    let lines = text.lines().filter(|line| !line.starts_with("        "));
    let heads = lines.map(str::trim_start).filter(|line| line.starts_with('-'));
    heads
        .flat_map(|line| line.split("  ").next().unwrap_or_default().split([',', ' ', '[', '=', '<']))
        .filter(|word| word.len() > 1 && word.starts_with('-'))
        .map(|word| word.trim_end_matches('.').to_owned())
        .collect()
}

fn subcommands(name: &str) -> WordSet {
    let text = String::from_utf8(run(name, &["--help"]).stdout).unwrap();
    let lines = text.lines().skip_while(|line| !line.starts_with("Commands:")).skip(1);
    let heads = lines.take_while(|line| line.starts_with("  "));
    let names =
        heads.filter(|line| !line.starts_with("   ")).filter_map(|line| line.split_whitespace().next());
    names.filter(|name| *name != "help").map(str::to_owned).collect()
}

#[test]
fn dcrun_options_match_man_page() {
    check_options("dcrun");
}

#[test]
fn dcrun_topic_pages_name_real_options() {
    let help = options_in_help("dcrun", &[]);
    for name in [
        "dc-inputs",
        "dc-placement",
        "dc-output",
        "dc-merging",
        "dc-mapreduce",
        "dc-items",
        "dc-clusters",
        "dc-cost",
    ] {
        let page = read(&format!("man/{name}.7"));
        let options = options_in_page(&page.lines().collect::<Vec<_>>());
        let unknown: Vec<_> = options.difference(&help).collect();
        assert!(!options.is_empty() && unknown.is_empty(), "{name}(7) names {unknown:?}");
    }
}

#[test]
fn listing_dcbatch_and_dccancel_options_match_man_pages() {
    ["dcacct", "dcbatch", "dccron", "dcinfo", "dclog", "dcqueue", "dccancel"]
        .into_iter()
        .for_each(check_options);
}

#[test]
fn dcweb_options_match_man_page() {
    check_options("dcweb");
}

#[test]
fn dcctl_options_match_man_page() {
    check_subcommand_options("dcctl", "man/dcctl.8");
}

/// Checks a program without subcommands.
fn check_options(name: &str) {
    let page = read(&format!("man/{name}.1"));
    let options = options_in_page(&section(&page, "Sh", "OPTIONS"));
    let help = options_in_help(name, &[]);
    assert_same("options", (&format!("{name} --help"), &help), (&format!("OPTIONS of {name}(1)"), &options));
    let everywhere = options_in_page(&page.lines().collect::<Vec<_>>());
    assert_same("options", (&format!("{name} --help"), &help), (&format!("all of {name}(1)"), &everywhere));
    let synopsis = options_in_page(&section(&page, "Sh", "SYNOPSIS"));
    let unknown: Vec<_> = synopsis.difference(&options).collect();
    assert!(unknown.is_empty(), "SYNOPSIS of {name}(1) names {unknown:?}");
}

/// The columns for `-o` of the lists; for an unknown column the programs print all valid ones.
#[test]
fn listing_columns_match_man_pages() {
    let pages = [
        ("dcinfo", &[][..], "Sh", "COLUMNS"),
        ("dcacct", &[][..], "Ss", "Of jobs"),
        ("dcacct", &["--by", "user"][..], "Ss", "Of sums"),
        ("dcqueue", &["--cron"][..], "Ss", "Of recurring jobs"),
        ("dcqueue", &[][..], "Ss", "Of jobs"),
        ("dcqueue", &["--subtasks"][..], "Ss", "Of subtasks"),
    ];
    for (name, args, kind, title) in pages {
        let output = run(name, &[args, &["-o", "none"]].concat());
        assert_eq!(output.status.code(), Some(125));
        let text = String::from_utf8(output.stderr).unwrap();
        let (_, list) = text.trim_end().split_once("there are: ").unwrap_or_else(|| panic!("{text}"));
        let known: WordSet = list.split(", ").map(str::to_owned).collect();
        let page = read(&format!("man/{name}.1"));
        let items = section(&page, kind, title);
        let items = items.iter().filter_map(|line| line.strip_prefix(".It Cm "));
        let listed: WordSet = items.map(str::to_owned).collect();
        assert_same("columns", (name, &known), (title, &listed));
    }
}

#[test]
fn dcspool_options_match_man_page() {
    check_subcommand_options("dcspool", "man/dcspool.1");
}

#[test]
fn dcsched_options_match_man_page() {
    check_subcommand_options("dcsched", "man/dcsched.8");
}

#[test]
fn dcd_options_match_man_page() {
    check_subcommand_options("dcd", "man/dcd.8");
}

/// Checks a program with subcommands, each of which is a subsection of COMMANDS.
fn check_subcommand_options(name: &str, path: &str) {
    let page = read(path);
    let commands = subcommands(name);
    let titles: WordSet = section(&page, "Sh", "COMMANDS")
        .iter()
        .filter_map(|line| line.strip_prefix(".Ss "))
        .map(str::to_owned)
        .collect();
    assert_same("commands", (name, &commands), (path, &titles));
    // Options of all commands are listed once in the page.
    let of_all = options_in_page(&section(&page, "Sh", "OPTIONS"));
    assert_same("options", (name, &options_in_help(name, &[])), (path, &of_all));
    for command in &commands {
        let listed = options_in_page(&section(&page, "Ss", command));
        let help = options_in_help(name, &[command]);
        let own = help
            .iter()
            .filter(|option| listed.contains(*option) || !of_all.contains(*option))
            .cloned()
            .collect();
        assert!(listed.is_subset(&own), "{command} in {path}: {listed:?}, in its help: {help:?}");
        let unlisted: Vec<_> = own.difference(&listed).collect();
        assert!(unlisted.is_empty(), "{command} in {path} lacks {unlisted:?}");
    }
}

/// The numbers at the beginning of a section's `.It` lines.
fn numbers_in_items(lines: &[&str]) -> WordSet {
    let items = lines.iter().filter_map(|line| line.strip_prefix(".It "));
    let numbers = items.filter_map(|item| {
        let digits: String =
            item.trim_start_matches("Li ").chars().take_while(char::is_ascii_digit).collect();
        (!digits.is_empty()).then_some(digits)
    });
    numbers.collect()
}

#[test]
fn exit_statuses_match_man_page() {
    let code = read("crates/model/src/exit.rs");
    let constants: WordSet = code
        .lines()
        .filter_map(|line| line.strip_prefix("pub const ")?.split_once("= ")?.1.strip_suffix(';'))
        .map(str::to_owned)
        .collect();
    assert!(constants.contains("125"), "no constants were found in crates/model/src/exit.rs");
    let page = numbers_in_items(&section(&read("man/dcrun.1"), "Sh", "EXIT STATUS"));
    assert_same("statuses", ("crates/model/src/exit.rs", &constants), ("EXIT STATUS of dcrun(1)", &page));
}

/// The variables in `.It Ev NAME` items that begin with `DC_`.
fn variables_in_items(lines: &[&str]) -> WordSet {
    let items = lines.iter().filter_map(|line| line.strip_prefix(".It Ev "));
    items
        .filter_map(|item| item.split_whitespace().next())
        .filter(|name| name.starts_with("DC_"))
        .map(str::to_owned)
        .collect()
}

/// The words in a text that follow a quotation mark and begin with `begin`.
fn quoted_words(text: &str, begin: &str) -> WordSet {
    let quoted = format!("\"{begin}");
    text.match_indices(&quoted)
        .map(|(at, _)| {
            text[at + 1..].chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect::<String>()
        })
        .filter(|word| word.len() > begin.len())
        .collect()
}

/// All Rust sources below a directory, without test files and without test modules at the end of a file.
fn sources(dir: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display())) {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            found.extend(sources(&path));
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned();
            found.push((path, code));
        }
    }
    found
}

/// The source file that lists the variables which dcrun removes from an outer job's environment, including other
/// versions'.
const STRIPPED_VARIABLES_SOURCE: &str = "crates/client/src/environment.rs";

#[test]
fn variables_in_source_match_man_page() {
    let page = read("man/dc-kernel.7");
    let listed = variables_in_items(&section(&page, "Sh", "ENVIRONMENT"));
    let mut known = WordSet::new();
    for dir in [
        "crates/model/src",
        "crates/lists/src",
        "crates/client/src",
        "crates/host/src",
        "crates/vouch/src",
        "crates/domain/src",
        "crates/sys/src",
        "dcd/src",
        "crates/starter/src",
        "dcrun/src",
        "dcrun/run/src",
        "dcrun/commands/src",
        "dcrun/slurm/src",
        "spool/src",
        "spool/capi/src",
        "crates/merge/src",
    ] {
        let sources = sources(&workspace_root().join(dir));
        for (_, code) in sources.iter().filter(|(path, _)| !path.ends_with(STRIPPED_VARIABLES_SOURCE)) {
            known.extend(quoted_words(code, "DC_"));
        }
    }
    assert_same("variables", ("the sources", &known), ("ENVIRONMENT of dc-kernel(7)", &listed));
    let stripped = quoted_words(&read(STRIPPED_VARIABLES_SOURCE), "DC_");
    let inherited: Vec<_> = listed
        .difference(&user_set_variables(&page))
        .filter(|name| !stripped.contains(*name))
        .cloned()
        .collect();
    assert!(inherited.is_empty(), "a dcrun in a rank would pass on {inherited:?}");
}

/// Variables that the user or dcbatch sets; dcrun does not set them.
fn user_set_variables(page: &str) -> WordSet {
    let by_library = variables_in_items(&section(page, "Ss", "Read, where the user sets it"));
    let by_dcrun = variables_in_items(&section(page, "Ss", "Read by dcrun, where the user sets it"));
    assert!(!by_library.is_empty() && !by_dcrun.is_empty());
    let titles = ["Set in a batch script", "Set in a task of an array"];
    let by_dcbatch = variables_in_items(&titles.map(|title| section(page, "Ss", title)).concat());
    by_library.union(&by_dcrun).chain(&by_dcbatch).cloned().collect()
}

/// A kernel that writes two checkpoints, is killed, and then prints all possible variables.
#[test]
fn rank_variables_match_man_page() {
    const KERNEL: &str = "env | grep ^DC_; if [ \"$DC_ATTEMPT\" = 1 ]; then \
        echo a | \"$1\" save --step 1 && echo b | \"$1\" save --step 2 && kill -9 $$; fi; \
        head -c 64 /dev/zero | \"$1\" result --dtype f8";
    let dir = tempfile::tempdir().unwrap();
    let mask = dir.path().join("mask.pbm");
    fs::write(&mask, "P1\n4 2\n1 1 1 1\n1 1 1 1\n").unwrap();
    let dcspool = built_path("dcspool");
    let mut command = Command::new(built_path("dcrun"));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DC_")) {
        command.env_remove(name);
    }
    command
        .args(["--mem", "100M"])
        .args(["-n", "1", "--compat-env", "--halo", "1", "--subtask-time", "1h", "--merge"])
        .arg(format!("grid:{}", dir.path().join("out.npy").display()))
        .arg("--domain")
        .arg(format!("{}:>0", mask.display()))
        .arg("--spool")
        .arg(dir.path().join("spool"));
    let output = command.args(["--", "/bin/sh", "-c", KERNEL, "sh"]).arg(dcspool).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {stderr}", output.status);
    let stdout = String::from_utf8(output.stdout).unwrap();
    let mut found: WordSet =
        stdout.lines().filter_map(|line| line.split_once('=')).map(|(name, _)| name.to_owned()).collect();
    // A rank has this one only on a machine that gives dcrun a cgroup.
    found.insert("DC_OOM_KILLS".to_owned());
    let page = read("man/dc-kernel.7");
    let listed = variables_in_items(&section(&page, "Sh", "ENVIRONMENT"));
    let of_commands = [
        "Set for a command that merges",
        "Set for the command of --notify",
        "Set for the command of --overlap",
    ];
    let of_merge = variables_in_items(&of_commands.map(|title| section(&page, "Ss", title)).concat());
    let of_mpi = variables_in_items(&section(&page, "Ss", "Set in an MPI job"));
    let of_tables = variables_in_items(&section(&page, "Ss", "Set from the columns of a table"));
    let of_files = ["Set with --bcast", "Set with --container", "Set with --map", "Set with --items"]
        .map(|title| section(&page, "Ss", title));
    let of_files = variables_in_items(&of_files.concat());
    let others: WordSet = user_set_variables(&page)
        .union(&of_merge)
        .chain(&of_mpi)
        .chain(&of_files)
        .chain(&of_tables)
        .cloned()
        .collect();
    let of_clusters = variables_in_items(&section(&page, "Ss", "Set in some jobs of a cluster"));
    let of_resources = variables_in_items(&section(&page, "Ss", "Set with --gpus or --gres"));
    let set = listed.difference(&(&(&others | &of_clusters) | &of_resources)).cloned().collect();
    assert_same("variables", ("a rank's environment", &found), ("dc-kernel(7)", &set));
}

/// The words in a text that begin with `begin` and are followed by what `next` accepts.
fn words_followed_by(text: &str, begin: &str, next: fn(&str) -> bool) -> WordSet {
    let mut found = WordSet::new();
    let mut rest = text;
    while let Some(at) = rest.find(begin) {
        let before = rest[..at].chars().next_back();
        let end =
            rest[at..].find(|c: char| !c.is_ascii_alphanumeric() && c != '_').map_or(rest.len(), |n| at + n);
        let is_word = !before.is_some_and(|c| c.is_ascii_alphanumeric() || c == '_');
        if is_word && next(&rest[end..]) {
            found.insert(rest[at..end].to_owned());
        }
        rest = &rest[end.max(at + 1)..];
    }
    found
}

/// C text without its comments.
fn without_comments(text: &str) -> String {
    let mut parts = text.split("/*");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |code, part| code + part.split_once("*/").map_or("", |(_, after)| after))
}

#[test]
fn c_library_functions_match_man_page() {
    let header = without_comments(&read("spool/capi/include/dcspool.h"));
    let page = read("man/dcspool.3");
    let declared = words_followed_by(&header, "dc_", |next| next.starts_with('('));
    let synopsis = after_macro(&section(&page, "Sh", "SYNOPSIS"), "Fn");
    assert_same("functions", ("dcspool.h", &declared), ("SYNOPSIS of dcspool(3)", &synopsis));
    let described = after_macro(&section(&page, "Sh", "DESCRIPTION"), "Fn");
    let results = after_macro(&section(&page, "Sh", "RETURN VALUES"), "Fn");
    let anywhere: WordSet = described.union(&results).cloned().collect();
    assert_same("functions", ("dcspool.h", &declared), ("the text of dcspool(3)", &anywhere));
    for function in &declared {
        let code = read("spool/capi/src/lib.rs")
            + &sources(&workspace_root().join("spool/capi/src"))
                .iter()
                .map(|(_, code)| &code[..])
                .collect::<String>();
        assert!(code.contains(&format!("fn {function}(")), "{function} is declared, and not in the library");
    }

    let constants: WordSet = words_followed_by(&header, "DC_", |next| next.trim_start().starts_with('='));
    assert_same(
        "constants",
        ("dcspool.h", &constants),
        ("dcspool(3)", &after_macro(&page.lines().collect::<Vec<_>>(), "Dv")),
    );
    let calls = after_macro(&section(&read("man/dc-kernel.7"), "Sh", "CALLS"), "Fn");
    let unknown: Vec<_> = calls.difference(&declared).collect();
    assert!(unknown.is_empty(), "dc-kernel(7) names {unknown:?}");
}

fn pages() -> Vec<PathBuf> {
    let mut all: Vec<_> =
        fs::read_dir(workspace_root().join("man")).unwrap().map(|entry| entry.unwrap().path()).collect();
    all.sort();
    assert!(all.len() >= 5, "{all:?}");
    all
}

#[test]
fn man_pages_pass_mandoc_lint() {
    if dc_test_support::skip::lacks_programs(&["mandoc"]) {
        return;
    }
    let mandoc = Command::new("mandoc").args(["-Tlint", "-W", "warning"]).args(pages()).output().unwrap();
    let said =
        String::from_utf8_lossy(&mandoc.stdout).into_owned() + &String::from_utf8_lossy(&mandoc.stderr);
    assert!(mandoc.status.success() && said.is_empty(), "{said}");
}

/// References between this project's pages exist, and each page has the usual sections of its kind.
#[test]
fn man_page_cross_references_resolve() {
    let there: WordSet =
        pages().iter().map(|path| path.file_name().unwrap().to_string_lossy().into_owned()).collect();
    for path in pages() {
        let text = fs::read_to_string(&path).unwrap();
        for words in text.lines().filter_map(macro_words) {
            for named in words.windows(3).filter(|w| w[0] == "Xr" && w[1].starts_with("dc")) {
                let file = format!("{}.{}", named[1], named[2]);
                assert!(there.contains(&file), "{} points to {file}", path.display());
            }
        }
        let command = path.extension().is_some_and(|kind| kind == "1");
        let wanted: &[&str] = if command {
            &["EXIT STATUS", "ENVIRONMENT", "FILES", "SIGNALS", "DIAGNOSTICS", "EXAMPLES", "SEE ALSO"]
        } else {
            &["SEE ALSO"]
        };
        for title in wanted {
            section(&text, "Sh", title);
        }
    }
}

/// Sections exist that a page names: its own by `Sx`, another page's by "TITLE in" before `Xr`.
#[test]
fn man_page_section_references_resolve() {
    for path in pages() {
        let text = fs::read_to_string(&path).unwrap();
        let check = |page: &str, title: &str| {
            let mut titles = page.lines().filter_map(|l| l.strip_prefix(".Sh ").or(l.strip_prefix(".Ss ")));
            assert!(titles.any(|found| found == title), "{} points to {title}", path.display());
        };
        for (before, line) in text.lines().zip(text.lines().skip(1)) {
            if let Some(title) = line.strip_prefix(".Sx ") {
                check(&text, title.trim_end_matches([' ', '.', ',', ';', ':', ')']));
            } else if let Some(before) = before.strip_suffix(" in").filter(|_| line.starts_with(".Xr dc")) {
                let title = before.rsplit(|c: char| !c.is_ascii_uppercase() && c != ' ').next().unwrap();
                if !title.trim().is_empty() {
                    let words = macro_words(line).unwrap();
                    check(&read(&format!("man/{}.{}", words[1], words[2])), title.trim());
                }
            }
        }
    }
}

/// The lines typed at a prompt in a page's examples or a README's fenced blocks.
fn prompt_lines(text: &str) -> Vec<String> {
    let joined = text.replace("\\e\n", "").replace("\\\n", "");
    let prompt = |line: &str| line.trim().strip_prefix("$ ").map(str::to_owned);
    joined.lines().filter_map(prompt).collect()
}

/// Checks that each command in a text exists, and each option of dc's commands; returns their number.
fn check_shown_commands(from: &str, text: &str) -> usize {
    let makefile = read("Makefile");
    let targets: WordSet = makefile
        .lines()
        .filter(|line| !line.starts_with(['\t', ' ', '#', '.']) && !line.contains('='))
        .filter_map(|line| line.split_once(':'))
        .flat_map(|(names, _)| names.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
        .collect();
    let lines = prompt_lines(text);
    for line in &lines {
        // Options within quotes are another command's.
        let unquoted =
            ['"', '\''].iter().fold(line.clone(), |line, quote| line.split(*quote).step_by(2).collect());
        for part in unquoted.split([';', '|']).map(str::trim) {
            let mut words = part.split_whitespace();
            match words.next().map(|word| word.trim_start_matches("target/release/")) {
                Some("make") => {
                    for target in words.by_ref().filter(|word| !word.starts_with('-') && !word.contains('='))
                    {
                        let own = !part.contains("-C ");
                        assert!(
                            !own || targets.contains(target),
                            "{from}: {line}: there is no target {target}"
                        );
                    }
                }
                Some(name @ ("dcrun" | "dcspool")) => {
                    let command = words.clone().next().filter(|_| name == "dcspool");
                    let args: Vec<_> = command.into_iter().filter(|word| !word.starts_with('-')).collect();
                    let known = options_in_help(name, &args);
                    let own = words.take_while(|word| *word != "--" && !word.starts_with("./"));
                    for option in own.filter(|word| word.starts_with('-') && *word != "-") {
                        let option = option.split('=').next().unwrap_or_default();
                        assert!(known.contains(option), "{from}: {line}: {name} has no {option}");
                    }
                }
                _ => {}
            }
        }
    }
    lines.len()
}

#[test]
fn documented_commands_and_options_exist() {
    assert!(check_shown_commands("README.md", &read("README.md")) >= 3);
    for path in pages() {
        let text = fs::read_to_string(&path).unwrap();
        check_shown_commands(&path.display().to_string(), &text);
    }
}

/// Files that README and ARCHITECTURE link to or name exist.
#[test]
fn files_named_in_documents_exist() {
    for from in ["README.md", "ARCHITECTURE.md"] {
        let text = read(from);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let files = links.filter(|link| !link.contains("://") && !link.starts_with('#'));
        let quoted = text.split('`').skip(1).step_by(2);
        let paths = quoted.filter(|word| {
            let tree = [
                "crates/",
                "dcsched/",
                "python/",
                "dcd/",
                "dcrun/",
                "spool/",
                "docs/",
                "man/",
                "tests/",
                "bench/",
                "examples/",
                "contrib/",
                ".ci/",
            ];
            tree.iter().any(|dir| word.starts_with(dir)) && !word.contains([' ', '*', '<'])
        });
        for path in files.chain(paths) {
            assert!(
                workspace_root().join(path.split('#').next().unwrap_or_default()).exists(),
                "{from} names {path}"
            );
        }
    }
}

/// Each event with its fields, from the enum's variants in the code, under their JSON names.
fn events_in_code() -> BTreeMap<String, WordSet> {
    let code = read("dcrun/run/src/events.rs");
    let body = code.split("enum JsonEvent<'a> {").nth(1).and_then(|rest| rest.split("\n}").next()).unwrap();
    let mut events: BTreeMap<String, WordSet> = BTreeMap::new();
    let mut last = String::new();
    for line in body.lines() {
        if let Some(variant) = line.strip_prefix("    ").and_then(|line| line.strip_suffix(" {")) {
            last = snake_case(variant);
            events.insert(last.clone(), WordSet::new());
        } else if let Some((field, _)) = line.trim().split_once(": ").filter(|_| !line.contains("///")) {
            events.get_mut(&last).unwrap().insert(field.to_owned());
        }
    }
    assert!(events.len() > 5 && events.values().all(|fields| !fields.is_empty()), "{events:?}");
    events
}

fn snake_case(name: &str) -> String {
    let mut out = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.push(c.to_ascii_lowercase());
    }
    out
}

#[test]
fn events() {
    let code = events_in_code();
    let page = read("man/dc-output.7");
    let (mut listed, mut name) = (BTreeMap::<String, WordSet>::new(), None);
    for line in section(&page, "Sh", "JSON EVENTS") {
        if let Some(item) = line.strip_prefix(".It Cm ") {
            name = Some(item.to_owned());
            listed.insert(item.to_owned(), WordSet::new());
        } else if let (Some(words), Some(name)) = (line.strip_prefix(".Va "), &name) {
            let fields = words.split_whitespace().filter(|word| word.len() > 1);
            listed.get_mut(name).unwrap().extend(fields.map(str::to_owned));
        }
    }
    let names = |events: &BTreeMap<String, WordSet>| events.keys().cloned().collect::<WordSet>();
    assert_same(
        "events",
        ("dcrun/run/src/events.rs", &names(&code)),
        ("JSON EVENTS of dc-output(7)", &names(&listed)),
    );
    let described = documented_events();
    assert_same(
        "events",
        ("dcrun/run/src/events.rs", &names(&code)),
        ("docs/formats/json-events.md", &names(&described)),
    );
    for (name, fields) in &code {
        assert_same(&format!("fields of {name}"), ("the code", fields), ("dc-output(7)", &listed[name]));
        let what = format!("fields of {name}");
        assert_same(&what, ("the code", fields), ("docs/formats/json-events.md", &described[name]));
    }
}

/// Each event with its fields, from the headings of docs/formats/json-events.md and the tables below them.
fn documented_events() -> BTreeMap<String, WordSet> {
    let text = read("docs/formats/json-events.md");
    let sections = text.split("\n## ").skip(1).filter(|section| section.contains("| field |"));
    sections
        .map(|section| {
            let fields = section.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
            let name = section.lines().next().unwrap_or_default();
            (name.to_owned(), fields.map(|(field, _)| field.to_owned()).collect())
        })
        .collect()
}
