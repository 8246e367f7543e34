//! `-h`, `--help` and mistakes in options, of every command and subcommand.

use dc_integration::TestDir;

const PROGRAMS: [&str; 14] = [
    "dcrun",
    "dcmpiexec",
    "dcbatch",
    "dcacct",
    "dccancel",
    "dcctl",
    "dccron",
    "dcspool",
    "dcsched",
    "dcd",
    "dcqueue",
    "dcinfo",
    "dclog",
    "dcweb",
];

/// The words that completion offers after `line`, which ends with the word that is being typed.
fn offered(test_dir: &TestDir, line: &str) -> Vec<String> {
    let (program, rest) = line.split_once(' ').unwrap();
    let command = rest.split(' ').fold(test_dir.command(program).arg("--complete"), |it, word| it.arg(word));
    command.run().stdout_text().lines().map(|line| line.split('\t').next().unwrap().to_owned()).collect()
}

#[test]
fn short_help_is_one_screen_with_examples_of_real_options() {
    let test_dir = TestDir::new();
    let run = |line: String| {
        let (program, rest) = line.split_once(' ').unwrap();
        test_dir.command(program).args(rest).run().assert_status(0).stdout_text()
    };
    for program in PROGRAMS {
        let inner = offered(&test_dir, &format!("{program} "));
        let inner = inner.iter().filter(|name| *name != "help").map(|name| format!("{program} {name}"));
        for path in [program.to_owned()].into_iter().chain(inner) {
            let long = run(format!("{path} --help"));
            let options = offered(&test_dir, &format!("{path} -"));
            assert!(options.iter().all(|option| long.contains(option)), "{long}");
            // The -h of these two is Slurm's.
            let is_slurms = ["dcqueue", "dcinfo"].contains(&program);
            let short = if is_slurms { long } else { run(format!("{path} -h")) };
            let fits = short.lines().count() < 24 && short.lines().all(|line| line.chars().count() <= 80);
            assert!(fits || is_slurms, "{short}");
            let (_, examples) = short.split_once("Examples:\n").unwrap_or_else(|| panic!("{short}"));
            let examples = examples.lines().take_while(|line| !line.is_empty());
            let examples = examples.filter(|line| {
                path != program || !short.contains("Commands:") || line.contains(&format!("{program} -"))
            });
            for word in examples.flat_map(|line| line.split('#').next().unwrap().split(' ')) {
                assert!(
                    !word.starts_with('-') || word == "-" || options.iter().any(|it| it == word),
                    "{word}: {short}"
                );
            }
        }
    }
}

#[test]
fn a_mistake_in_the_options_is_one_line_with_a_remedy() {
    let test_dir = TestDir::new();
    for (program, line, wanted) in [
        ("dcqueue", "--jbs 1", "did you mean --jobs?"),
        ("dcqueue", "-o", "dcqueue --help lists the options"),
        ("dcqueue", "--json --csv", "give only one"),
        ("dcacct", "12", "did you mean -j 12?"),
        ("dcrun", "--halo 99999 true", "wanted a number from 0 to 65535"),
        ("dcctl", "", "say what to do: drain, resume"),
        ("dcctl", "drian n1", "did you mean drain?"),
        ("dcctl", "drain", "also needed: <NODES>...; see dcctl drain --help"),
        ("dcspool", "save --step x", "wanted a whole number"),
        ("dcrun", "--periodic x true", "also needed: --halo"),
    ] {
        let done =
            test_dir.command(program).args(line).run().assert_status(125).assert_stderr_line(&[wanted]);
        assert_eq!(done.stderr_text().lines().count(), 1, "{done}");
    }
    for program in ["dcrun", "dcctl"] {
        let full = test_dir.command("sh").arg("-c").arg(format!("{program} --help >/dev/full"));
        full.run().assert_status(125).assert_stderr_line(&["cannot write to standard output"]);
    }
}
