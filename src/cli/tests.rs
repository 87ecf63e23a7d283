use super::verbs::{Cell, NOUNS, VERBS};
use super::*;

fn read(line: &str) -> Result<Cli, clap::Error> {
    Cli::from_words(&Vec::from_iter(line.split(' ').map(OsString::from)))
}

/// What a line means, in a form that can be compared.
fn meaning(line: &str) -> String {
    match read(line).unwrap_or_else(|error| panic!("{line}: {error}")).command {
        Spelling::Listed(command) => format!("{command:?}"),
        Spelling::Released(released) => format!("{:?}", released.into_listed()),
    }
}

fn find<'a>(root: &'a clap::Command, path: &str) -> Option<&'a clap::Command> {
    path.split_whitespace().try_fold(root, |parent, name| parent.find_subcommand(name))
}

/// All listed commands, each with its words.
fn listed(parent: &clap::Command, path: &str) -> Vec<(String, clap::Command)> {
    let mut all = Vec::new();
    for command in parent.get_subcommands().filter(|it| !it.is_hide_set()) {
        let path = format!("{path} {}", command.get_name()).trim_start().to_owned();
        all.extend(listed(command, &path));
        all.push((path, command.clone()));
    }
    all
}

fn has_flag(command: &clap::Command, flag: &str) -> bool {
    let is_meant = |it: &clap::Arg| {
        it.get_long() == Some(flag) || it.get_all_aliases().unwrap_or_default().contains(&flag)
    };
    command.get_arguments().any(is_meant)
}

#[test]
fn the_command_line_is_well_formed() {
    Cli::accepted().debug_assert();
}

#[test]
fn every_released_command_and_flag_exists() {
    let root = Cli::accepted();
    let mut gone = Vec::new();
    for line in include_str!("released.txt").lines() {
        let mut parts = line.split(" --");
        let path = parts.next().unwrap();
        match find(&root, path) {
            None => gone.push(path.to_owned()),
            Some(command) => {
                gone.extend(
                    parts.filter(|flag| !has_flag(command, flag)).map(|flag| format!("{path} --{flag}")),
                );
            }
        }
    }
    assert_eq!(gone, [""; 0]);
}

#[test]
fn a_released_spelling_means_the_same_as_the_listed_one() {
    for (released, listed) in [
        ("control-plane --config f", "run voter --config f"),
        ("region-agent --config f", "run agent --config f"),
        ("edge --config f", "run edge --config f"),
        ("dns --config f", "run dns --config f"),
        ("check --config f --role control-plane --ready", "host check --config f --role voter --ready"),
        ("member delete us/c1 --yes", "cluster voter remove us/c1 --yes"),
        ("top --interval 2s --json", "status --watch --interval 2s --json"),
        ("cache clear --tenant acme", "tenant clear-cache acme"),
        ("plan explain chat", "deployment explain chat"),
        ("route explain --model chat --from us", "request route --model chat --from us"),
        ("capacity", "node capacity"),
        ("unfreeze", "rollout unfreeze"),
        ("rollout status chat", "rollout show chat"),
        ("domain setup api.example.com", "domain set api.example.com"),
        ("key create --tenant acme --from 10.0.0.0/8", "key create --tenant acme --networks 10.0.0.0/8"),
        ("usage --from 2026-11-01 --to 2026-11-02", "usage --since 2026-11-01 --until 2026-11-02"),
        ("model add m --engine vllm --from v1", "model add m --engine vllm --files-of v1"),
    ] {
        assert_eq!(meaning(&format!("rhumb {released}")), meaning(&format!("rhumb {listed}")));
    }
}

#[test]
fn a_usual_guess_means_the_same_as_the_listed_spelling() {
    for (guess, listed) in [
        (
            "host invite --host us-east/h --roles voter,agent",
            "host invite --host us-east/h --roles control-plane,region-agent",
        ),
        ("tenants", "tenant list"),
        ("batches --tenant acme -o json", "batch list --tenant acme --json"),
        ("requests --failed", "request list --only failed"),
        ("store erase --tenant acme", "store erase acme"),
        ("deployment scale chat --min 1 --max 2", "deployment set chat --min 1 --max 2"),
        ("cluster voters", "cluster voter list"),
        ("access audit --limit 5", "access audit list --last 5"),
        (
            "tenant set acme --rpm 6 --budget=5 -y",
            "tenant set acme --requests-per-minute 6 --budget-per-month 5 --yes",
        ),
        ("tenant show --tenant acme --yes", "tenant show acme"),
        ("key create acme --model chat", "key create --tenant acme --models chat"),
        ("key regenerate --id aaaaaaaaaaaaaaaa --grace 1h", "key rotate aaaaaaaaaaaaaaaa --overlap 1h"),
        ("model set chat --input-price 1 --output-price 2", "model price chat --input 1 --output 2"),
        ("deployment scale chat --replicas 2", "deployment scale chat 2"),
        (
            "deploy chat --region us --replicas 2 -- --rpm",
            "deployment set chat --regions us --min 2 --max 2 -- --rpm",
        ),
        ("rollout start --version v2 chat", "rollout start chat v2"),
        ("node add gpu9 --url http://a/v1", "node add http://a/v1 --name gpu9"),
    ] {
        assert_eq!(meaning(&format!("rhumb {guess}")), meaning(&format!("rhumb {listed}")));
    }
}

#[test]
fn no_guess_drops_a_word_or_hides_a_mistake() {
    for (line, words) in [
        ("key create --tenant acme --models a b", "unexpected argument 'b'"),
        ("tenant remove acme --name globex", "unexpected argument '--name'"),
        ("tenant remove acme --dry-run", "unexpected argument '--dry-run'"),
        ("tenant remove acme --format yes", "unexpected argument '--format'"),
        ("tenant frobnicate acme", "unrecognized subcommand 'frobnicate'"),
        ("model set chat --input-price 1 --fallbacks other", "unexpected argument '--input-price'"),
        ("tenant set acme --rpm many", "invalid value 'many' for '--requests-per-minute"),
    ] {
        let error = read(&format!("rhumb {line}")).unwrap_err().to_string();
        assert!(error.contains(words), "{line}: {error}");
    }
}

#[test]
fn every_noun_has_every_verb_or_says_what_to_do_instead() {
    for (path, command) in listed(&Cli::listed(), "") {
        let is_in_table = NOUNS.iter().any(|(spellings, _)| spellings[0] == path);
        assert_eq!(command.find_subcommand("list").is_some(), is_in_table, "{path}: add its row to NOUNS");
    }
    let root = Cli::accepted();
    for (spellings, cells) in NOUNS {
        for (words, cell) in VERBS.iter().zip(cells) {
            for word in *words {
                let line = format!("{} {word}", spellings[0]);
                match cell {
                    Cell::By(name) => assert_eq!(find(&root, &line).unwrap().get_name(), *name),
                    Cell::Instead(advice) => {
                        let error = read(&format!("rhumb {line} name")).unwrap_err();
                        assert!(error.to_string().contains(advice) && error.exit_code() == 2, "{error}");
                    }
                }
            }
        }
    }
}

#[test]
fn every_command_takes_json_and_every_time_has_a_unit() {
    for (path, command) in listed(&Cli::listed(), "") {
        // Processes write logs, and a completion script is for a shell.
        let has_no_result = path.starts_with("run ") || path == "completion";
        // These inherit the flag.
        let is_inherited = path.starts_with("host config ");
        let is_leaf = !command.has_subcommands();
        assert!(
            !is_leaf || has_no_result || is_inherited || has_flag(&command, "json"),
            "{path} lacks --json"
        );
        for flag in command.get_arguments().filter(|it| !it.is_hide_set()).filter_map(clap::Arg::get_long) {
            let is_bare = ["-ms", "-seconds", "-minutes", "-days"].iter().any(|unit| flag.ends_with(unit));
            assert!(!is_bare, "{path} --{flag}: take a TIME");
        }
    }
}

#[test]
fn a_boolean_may_follow_its_option_unless_it_is_the_name() {
    let off = meaning("rhumb tenant set acme --fallbacks=false");
    assert_eq!(meaning("rhumb tenant set acme --fallbacks false"), off);
    assert_eq!(meaning("rhumb tenant set --fallbacks false acme"), off);
    assert_eq!(
        meaning("rhumb tenant set --fallbacks false"),
        meaning("rhumb tenant set false --fallbacks=true")
    );
    assert_eq!(read("rhumb tenant remove acme --yes false").unwrap_err().kind(), ErrorKind::UnknownArgument);
}

#[test]
fn bad_regions_are_wrong_usage() {
    let error = read("rhumb up --regions us-east,US").unwrap_err();
    assert_eq!(error.exit_code(), 2);
    assert!(error.to_string().contains("must match"), "{error}");
    assert_eq!(read("rhumb logs edge us_east").unwrap_err().exit_code(), 2);
    assert_eq!(read("rhumb up --subnet 256").unwrap_err().exit_code(), 2);
}
