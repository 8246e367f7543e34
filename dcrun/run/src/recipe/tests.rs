//! What the built-in recipes make of commands and inputs.

use super::*;

/// Applies a recipe to a command. Each file but `more` has the text `input`, with `; ` for a line end.
fn outcome(recipe: &str, command: &str, input: &str) -> Result<RecipeOutcome, RecipeRefusal> {
    let built_in = BUILT_IN_RECIPES.iter().find(|(name, _)| *name == recipe);
    let text = built_in.map_or(recipe, |(_, text)| text);
    let subjects = RecipeSubjects {
        program: "/bin/icoFoam".to_owned(),
        command: command.replace(' ', "\n") + "\n",
        ..RecipeSubjects::default()
    };
    let read = |file: &str| {
        Ok(if file == "more" { "restart 5 &\n inner".to_owned() } else { input.replace("; ", "\n") })
    };
    Recipe::parse(text).unwrap().apply(&subjects, &read)
}

fn apply(name: &str, command: &str, input: &str) -> Result<RestartFileOptions, String> {
    outcome(name, command, input).map(|outcome| outcome.options).map_err(|why| why.to_string())
}

const RESUMING_SCRIPT: &str = "trainer.train(resume_from_checkpoint=args.resume_from_checkpoint)";

#[test]
fn recipes_find_the_restart_files() {
    for (name, command, input, wanted) in [
        ("lammps", "-in in", "read_data d; restart 100 r # why", "r.[0-9]*"),
        ("lammps", "-i in", "read_data d; restart 0; restart 100 d/r*.bin", "d/r[0-9]*.bin"),
        ("lammps", "-in in", "read_data d; restart ${n} a b", "{a,b}"),
        ("lammps", "-in in", "read_data d; include more", "inner.[0-9]*"),
        ("lammps", "-in in", "read_data d; restart 100 \"r.*.rst\"", "r.[0-9]*.rst"),
        ("lammps", "-in in", "read_data d; restart 100 'a' \"b\" # c", "{a,b}"),
        (
            "lammps",
            "-in in",
            "read_data d; restart 9 r; fix 1 all nvt temp ${t} $(v_x) $(100*dt); run 9",
            "r.[0-9]*",
        ),
        ("lammps", "-in in", "read_data d; restart 9 r; fix h all halt 1 tlimit > 9; run 9", "r.[0-9]*"),
        ("qe", "-in in", "&control title='Si!', prefix='si', outdir='t'", "t/si.{save,"),
        ("qe", "-in in", "&control calculation='md' ! restart_mode='restart'", "./pwscf.{save,"),
        ("gromacs", "mdrun -deffnm a[1]", "", "a[[]1].cpt"),
        ("openfoam", "-case a/ -parallel", "startFrom latestTime;", "a/processor%t/{[1-9]*,0.[0-9]*}"),
        ("openfoam", "", "startFrom latestTime;\nendTime 0;", "./-[0-9]*"),
        ("openfoam", "", "startFrom latestTime;\nendTime 0.5;", "./{[1-9]*,0.[0-9]*}"),
        ("transformers", "a.py --output_dir=o/", RESUMING_SCRIPT, "o/checkpoint-[0-9]*"),
        ("transformers", "-m a --output_dir o", "", "o/checkpoint-[0-9]*"),
        ("gromacs", "mdrun -s x", "", "state.cpt"),
        ("gromacs", "mdrun -deffnm 5%", "", "5%%.cpt"),
        ("gromacs", "mdrun -deffnm a -cpo b.cpt", "", "b.cpt"),
        ("qe", "-in in", "&CONTROL; ! prefix='no'; prefix = \"si\", outdir='./t/'", "./t/si.{save,"),
    ] {
        let found = apply(name, command, input).unwrap().patterns;
        assert!(found[0] == wanted || name == "qe" && found[0].starts_with(wanted), "{input}: {found:?}");
    }
}

#[test]
fn recipes_say_what_they_cannot_restart() {
    for (name, command, input, wanted) in [
        ("lammps", "-in in", "read_data d; # restart 100 r; run 5", "writes no restart files"),
        ("lammps", "-var a b", "", "standard input"),
        ("lammps", "-in in", "read_data d; restart 9 ${name}", "has a variable"),
        ("lammps", "-in in", "read_data d; restart 9 r; run 9; reset_timestep 0", "steps would repeat"),
        ("lammps", "-in in", "read_restart old; restart 9 r; run 9", "first step is unknown"),
        ("lammps", "-in in", "read_data d; restart 9 \"my r\"", "has a space"),
        ("lammps", "-in in", "read_data d; shell cd sub; restart 9 r; run 9", "shell cd"),
        ("lammps", "-in in", "read_data d; restart 9 r; fix 1 all halt 1 v_t > 1; run 9; run 9", "fix halt"),
        (
            "lammps",
            "-in in",
            "read_data d; restart 9 r; fix 1 all ave/time 1 1 1 v_t ave running; run 9",
            "averages",
        ),
        (
            "lammps",
            "-in in",
            "read_data d; restart 9 r; label a; run 9; if \"$(temp) < 1\" then \"jump SELF a\"",
            "$(temp)",
        ),
        (
            "lammps",
            "-in in",
            "read_data d; restart 9 r; variable t equal lx; variable l equal $t; run 9",
            "is copied",
        ),
        ("lammps", "-in in", "read_data d; restart 9 r; run $(100-step)", "computed from step"),
        ("qe", "-in in", "&control title='a!', disk_io='none'", "writes no restart files"),
        ("qe", "-in in", "&control calculation='vc-md'", "vc-md"),
        ("qe", "-in in", "&control calculation='md', restart_mode='restart'", "earlier job"),
        ("lammps", "-in in", "read_data d; restart 9 r; fix 1 all pour 9 1 1 region a; run 9", "fix pour"),
        ("lammps", "-in in", "read_data d; restart 9 r; fix 1 all plumed plumedfile p; run 9", "fix plumed"),
        ("lammps", "-in in", "bond_style hybrid fene zero; read_data d; restart 9 r; run 9", "bond_coeff"),
        (
            "openfoam",
            "",
            "/* startFrom latestTime;*/ // startFrom latestTime;\nstartFrom startTime;",
            "latestTime",
        ),
        ("openfoam", "-fileHandler collated", "startFrom latestTime;", "collated"),
        ("transformers", "a.py --output_dir o", "trainer.train()", "without a checkpoint"),
        ("transformers", "a.py --output_dir o --save_only_model", RESUMING_SCRIPT, "optimizer"),
        ("transformers", "a.py", RESUMING_SCRIPT, "--output_dir"),
        ("gromacs", "mdrun -nsteps 5", "", "-nsteps"),
        ("qe", "-in in", "&control disk_io='none'", "writes no restart files"),
    ] {
        assert!(apply(name, command, input).unwrap_err().contains(wanted), "{input}");
    }
}

#[test]
fn a_restart_drops_the_users_own_checkpoint_option() {
    let command = apply("gromacs", "mdrun -cpi old.cpt -s a;b", "").unwrap().restart_command;
    assert_eq!(command.unwrap(), "exec \"$1\" mdrun -s 'a;b' -cpi {checkpoint}");
}

#[test]
fn a_wrong_recipe_is_refused_with_its_line() {
    for text in ["checkpoint_files = []\nsave = 1", "checkpoint_files = []\ninclude = '('", "\n="] {
        assert_eq!(Recipe::parse(text).unwrap_err().line, 2, "{text}");
    }
}

#[test]
fn ordinary_runs_get_no_warning() {
    let lammps = r#"units real; atom_style full; pair_style hybrid/overlay lj/cut/coul/long/omp ${cut} table linear 9
        bond_style harmonic; fix cmap all cmap c.cmap; read_data d fix cmap crossterm CMAP; pair_coeff * * none
        # fix 9 all gcmc
        variable a equal sqrt(2)*ramp(1,2) # random(); print """; text; """; restart 1000 r; fix 1 all npt temp 1 1 1
        variable p equal press; variable t index 300; variable u equal 2*${t}+$(v_t*dt); fix 4 all nvt temp $t ${u} 1
        group solid type 1; fix 5 solid move wiggle 1 0 0 9 units box; compute v all voronoi/atom surface solid
        compute m all msd com yes; fix 2 all ave/time 10 10 100 c_m[4] file append.txt title1 "no append here"
        fix 3 all print 10 "$(step) append" file p.txt screen no; dump 1 all custom/gz 10 a.gz id x
        dump_modify 1 sort id element C H format line "%d %g" thresh x < 3.0e-2 region low flush yes
        if "${b} > 1" then "print 'too large'" "jump SELF end" elif "${b} < 0" 'next b' else quit; run 5000"#;
    let qe =
        "&CONTROL calculation = 'relax', title = 'x = 1' ! lberry = .true.; /; &system celldm(1)=9, nat=1 /
        ATOMIC_SPECIES; Si 28 Si_ONCV.upf; ATOMIC_POSITIONS (alat); Si 0 0 0; K_POINTS {gamma}";
    let own_options =
        format!("add_argument('-d', '--data-path')\nclass A:\n    rank: int = 8\n{RESUMING_SCRIPT}");
    let openfoam = "startFrom latestTime;\nstopAt endTime;\nfunctions { #includeFunc yPlus\n a { type forces;} } // type x;";
    for (name, command, input) in [
        ("lammps", "-in in", lammps),
        ("gromacs", "mdrun -v -deffnm md -ntomp 2 -npme -1 -nb gpu", ""),
        ("qe", "-nk 2 -in in", qe),
        ("openfoam", "-parallel", openfoam),
        ("transformers", "a.py --output_dir o --data-path d --rank=4", &own_options),
        ("transformers", "a.py --output_dir o --do_train --save_steps=5 --bf16", RESUMING_SCRIPT),
    ] {
        let RecipeOutcome { doubts, warnings, .. } = outcome(name, command, input).unwrap();
        assert_eq!([doubts, warnings].concat(), [""; 0], "{name}");
    }
}

#[test]
fn what_is_not_known_to_continue_is_named() {
    for (line, wanted) in [
        ("fix 1 all never/seen 1; compute 1 all hma", "fix never/seen, compute hma"),
        ("fix 1 all reaxff/species 1 1 1 s.out", "fix reaxff/species"),
        ("compute 1 all voronoi/atom only_group occupation", "keyword occupation"),
        ("compute 1 all msd com yes average yes", "keyword average"),
        ("compute 1 all chunk/atom molecule ids once", "keyword ids"),
        ("compute 1 all pe invented", "keyword invented"),
        ("fix 1 all langevin 1 1 1 9 tally yes", "keyword tally"),
        ("fix 1 all wall/gran hooke 1 NULL 1 NULL 0 0 zplane 0 1 wiggle z 1 1", "keyword wiggle"),
        ("variable t equal temp; variable u equal 2*v_t; fix 1 all nvt temp ${u} 1 1", "that changes"),
        ("variable e equal pe; fix 1 all addforce $e 0 0", "that changes"),
        ("kim init a real", "command kim"),
        ("pair_style hybrid lj/cut 2.5 srp 0.8; pair_coeff * *", "pair_style srp"),
        ("bond_style quartic", "style quartic"),
        ("dump 1 all netcdf 1 a.nc", "dump netcdf"),
        ("dump 1 all atom 1 a.gz", "gzip"),
        ("dump_modify 1 sort id flush no header no", "dump_modify flush no, dump_modify header"),
        ("variable r equal random(0,1,9)", "function random"),
        ("if \"1 > 0\" then \"print a\" \"unfix 1\"", "then unfix"),
        ("if '1 > 0' then 'print a' 'unfix 1'", "then unfix"),
        ("print \"a\" append file", "append"),
        ("fix 1 all print 5 \"a\" append file", "keyword append"),
        ("fix 1 all ave/time 1 30 30 v_a", "multiple"),
        ("fix 1 all rigid molecule infile f", "infile"),
        ("fix 1 all wall/lj93 zlo EDGE 1 1 1; fix 2 all npt", "EDGE"),
    ] {
        let input = format!("read_data d; restart 100 r; {line}; run 200");
        let doubts = outcome("lammps", "-in in", &input).unwrap().doubts.concat();
        assert!(doubts.contains(wanted), "{line}: {doubts}");
    }
    for (name, command, input, wanted) in [
        ("gromacs", "mdrun -plumed p.dat -noappend", "", "option -plumed, option -noappend"),
        ("qe", "-in in", "&control lfcp = .true. /; CONSTRAINTS", "card CONSTRAINTS, setting lfcp"),
        ("qe", "-in in", "&control /; &ions ion_dynamics='langevin' /", "dynamics langevin"),
        (
            "openfoam",
            "",
            "startFrom latestTime;\nfunctions { a { type particles;} }",
            "function object particles",
        ),
        ("transformers", "a.py --output_dir o --deepspeed d", RESUMING_SCRIPT, "option --deepspeed"),
        ("openfoam", "", "startFrom latestTime;\nstartTime -40;\nendTime 10;", "negative times"),
    ] {
        let doubts = outcome(name, command, input).unwrap().doubts.concat();
        assert!(doubts.contains(wanted), "{name}: {doubts}");
    }
}

fn assert_doubt(name: &str, command: &str, input: &str, wanted: Option<&str>) {
    let doubts = outcome(name, command, input).unwrap().doubts.concat();
    match wanted {
        Some(wanted) => assert!(doubts.contains(wanted), "{input}: {doubts}"),
        None => assert_eq!(doubts, "", "{input}"),
    }
}

#[test]
fn commands_between_runs_are_named_if_a_restart_may_change_them() {
    for (lines, wanted) in [
        ("restart 10 r.*; run 10; velocity all scale 2; write_restart r.*", Some("write_restart")),
        ("restart 10 a b; run 10; set atom 1 x 0; run 0; write_restart a", Some("write_restart")),
        ("run 10; write_restart r.*; velocity all scale 2; restart 10 r", Some("write_restart")),
        ("restart 10 r.*; velocity all scale 2; run 10; write_restart r.*", None),
        ("restart 10 r.*; run 10; velocity all scale 2; write_restart hot", None),
        ("restart 10 r; AVERAGE; run 10; print \"mean $(f_a)\" file a", Some("gets 0")),
        ("restart 10 r; AVERAGE; run 10; velocity all scale $(f_a)", Some("gets 0")),
        ("restart 10 r; AVERAGE; run 10; write_dump all custom a f_a", Some("gets 0")),
        ("restart 10 r; AVERAGE; run 10; variable t equal f_a; velocity all scale $t", Some("gets 0")),
        ("restart 10 r; AVERAGE; variable t equal f_a; run 10; print \"${t}\"", Some("gets 0")),
        ("restart 10 r; variable t equal f_a; AVERAGE; run 10; set atom 1 x v_t", Some("gets 0")),
        ("restart 10 r; AVERAGE; thermo_style custom f_a; run 10; print \"$(pe) ${n}\"", None),
        ("restart 10 r; AVERAGE; variable t equal f_a; run 10; print done", None),
        ("restart 10 r; write_dump all atom/gz a.gz modify append yes", Some("write_dump atom/gz")),
        ("restart 10 r; write_dump all atom a.* modify append yes", Some("write_dump to a.*")),
        ("restart 10 r; write_dump all atom a modify append yes", None),
    ] {
        let lines = lines.replace("AVERAGE", "fix a all ave/time 2 5 10 c_t");
        assert_doubt("lammps", "-in in", &format!("read_data d; {lines}; run 10"), wanted);
    }
}

#[test]
fn several_trainings_in_one_script_are_named() {
    for (script, wanted) in [
        ("for n in 1, 2:\n a = n\n\n TRAIN", Some("in a loop")),
        ("def f():\n    while a:\n        if b:\n            TRAIN", Some("in a loop")),
        ("for n in 1, 2: TRAIN", Some("in a loop")),
        ("def main(n):\n\tTRAIN\nfor n in 1, 2:\n\tmain(n)", Some("in a loop")),
        ("def f(n):\n\tTRAIN\nresults = [f(seed) for seed in seeds]", Some("in a loop")),
        ("TRAIN\ntrainer = other\nresult = TRAIN", Some("more than once")),
        ("def f():\n    for a in b:\n        a.train()\n    if c:\n        TRAIN", None),
        ("TRAIN\nfor folder in folders:\n    subprocess.run(folder)", None),
        ("if a:\n    TRAIN\nelse:\n    trainer.train()", None),
    ] {
        let script = script.replace("TRAIN", RESUMING_SCRIPT);
        assert_doubt("transformers", "a.py --output_dir o", &script, wanted);
    }
}

#[test]
fn fixes_before_the_box_are_defined_after_the_restart_file() {
    let input =
        "fix a all cmap f; fix_modify a energy yes; units real; read_data d fix a x y; restart 9 r; run 9";
    let edited = apply("lammps", "-in in", input).unwrap().restart_input.unwrap();
    let places = ["units real", "read_restart", "fix a all cmap", "fix_modify a"]
        .map(|line| edited.find(line).unwrap());
    assert!(places.is_sorted(), "{edited}");
}
