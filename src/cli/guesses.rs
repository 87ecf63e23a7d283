//! Reads the usual guesses at a command line: plurals, the words of other tools, and an argument that is given as a flag.
//!
//! Only a line that is wrong as typed gets here, and a reading counts only if it is valid as a whole. So no guess changes
//! what a valid line means, and none may stand for more than the typed words say.

use clap::{Arg, Command};
use std::collections::{BTreeMap, VecDeque};

/// The lines that the words may stand for, the likeliest first. `root` must be built, and the first word is the program.
pub(super) fn readings(root: &Command, words: &[&str]) -> Vec<Vec<String>> {
    let Some((program, typed)) = words.split_first() else { return Vec::new() };
    let replaced = COMMANDS.iter().filter_map(|(guesses, meant)| {
        let rest =
            guesses.iter().find_map(|guess| typed.strip_prefix(&Vec::from_iter(guess.split(' '))[..]))?;
        Some(Vec::from_iter(meant.split(' ').chain(rest.iter().copied())))
    });
    let read = |line: Vec<&str>| {
        let (path, command, rest) = find_command(root, &line);
        let arguments = Arguments::from_words(&path, command, rest)?.into_words()?;
        Some([*program].into_iter().chain(path).map(str::to_owned).chain(arguments).collect())
    };
    [typed.to_vec()].into_iter().chain(replaced).filter_map(read).collect()
}

/// The names of the command, and the words after them. A noun may be a plural, and without a verb it lists.
fn find_command<'a, 'b>(
    root: &'a Command,
    mut words: &'b [&'b str],
) -> (Vec<&'a str>, &'a Command, &'b [&'b str]) {
    let mut path = Vec::new();
    let mut command = root;
    while let Some((word, rest)) = words.split_first()
        && let Some(below) = singulars(word).find_map(|form| command.find_subcommand(form))
    {
        path.push(below.get_name());
        command = below;
        words = rest;
    }
    if let Some(list) = command.find_subcommand("list") {
        path.push("list");
        command = list;
    }
    (path, command, words)
}

/// The word itself, and what it may be the plural of.
fn singulars(word: &str) -> impl Iterator<Item = &str> {
    ["", "s", "es"].into_iter().filter_map(|ending| word.strip_suffix(ending))
}

/// What follows the names of a command.
struct Arguments<'a> {
    command: &'a Command,
    /// Each is `--name` or `--name=value`.
    flags: Vec<String>,
    /// The positional arguments that were given as flags, by their position.
    named: BTreeMap<usize, &'a str>,
    unnamed: VecDeque<&'a str>,
    /// From `--` on.
    passed_on: &'a [&'a str],
}

impl<'a> Arguments<'a> {
    fn from_words(path: &[&str], command: &'a Command, words: &'a [&'a str]) -> Option<Self> {
        let (own, passed_on) =
            words.split_at(words.iter().position(|word| *word == "--").unwrap_or(words.len()));
        let mut read =
            Self { command, flags: Vec::new(), named: BTreeMap::new(), unnamed: VecDeque::new(), passed_on };
        let mut words = own.iter().copied();
        while let Some(word) = words.next() {
            let Some(flag) = read.without_dashes(word) else {
                read.unnamed.push_back(word);
                continue;
            };
            let (name, attached) =
                flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let mut value = || attached.or_else(|| words.next());
            if let Some(meant) = read.flags_for(name) {
                let needs_value = meant[0].get_action().takes_values() && !meant[0].is_require_equals_set();
                let value = if needs_value { Some(value()?) } else { attached };
                for long in meant.iter().filter_map(|flag| flag.get_long()) {
                    read.flags.push(value.map_or(format!("--{long}"), |value| format!("--{long}={value}")));
                }
            } else if let Some(position) = read.position_for(path, name) {
                if read.named.insert(position, value()?).is_some() {
                    return None;
                }
            } else if ["failed", "errors"].contains(&flag) {
                read.flags.push("--only=failed".to_owned());
            } else if FORMAT.contains(&name) {
                read.flags.push(format!("--{}", value().filter(|it| ["json", "csv"].contains(it))?));
            } else if name != "yes" || attached.is_some() {
                // A command without `--yes` asks nothing anyway.
                return None;
            }
        }
        Some(read)
    }

    fn into_words(mut self) -> Option<Vec<String>> {
        let mut words = Vec::new();
        let has_named = !self.named.is_empty();
        for (position, argument) in self.command.get_positionals().filter(|it| !it.is_last_set()).enumerate()
        {
            let Some(value) = self.named.remove(&position).or_else(|| self.unnamed.pop_front()) else {
                break;
            };
            words.push(value.to_owned());
            if argument.get_num_args().is_some_and(|range| range.max_values() > 1) {
                words.extend(self.unnamed.drain(..).map(str::to_owned));
            }
        }
        // A word that is left over is the value of a flag that must be given, or a name beside an argument that was named.
        let is_given = |long: &str| self.flags.iter().any(|flag| flag.starts_with(&format!("--{long}=")));
        let open = self
            .command
            .get_arguments()
            .filter(|it| it.is_required_set() || has_named && it.get_id() == "name");
        for long in open.filter_map(Arg::get_long).filter(|long| !is_given(long)) {
            words.extend(self.unnamed.pop_front().map(|value| format!("--{long}={value}")));
        }
        if !self.unnamed.is_empty() || !self.named.is_empty() {
            return None;
        }
        words.extend(self.flags);
        words.extend(self.passed_on.iter().map(|word| (*word).to_owned()));
        Some(words)
    }

    /// `None` if the word is no flag. A letter becomes its long name.
    fn without_dashes(&self, word: &'a str) -> Option<&'a str> {
        if let Some(long) = word.strip_prefix("--") {
            return Some(long);
        }
        let letter = word.strip_prefix('-').filter(|it| !it.is_empty())?;
        let short = self
            .command
            .get_arguments()
            .find(|it| it.get_short() == letter.parse().ok() && letter.len() == 1);
        Some(short.and_then(Arg::get_long).unwrap_or(if letter == "y" { "yes" } else { letter }))
    }

    /// The flags of the command that a name stands for.
    fn flags_for(&self, name: &str) -> Option<Vec<&'a Arg>> {
        let find = |long: &str| {
            let has_alias = |flag: &Arg| flag.get_all_aliases().is_some_and(|all| all.contains(&long));
            self.command.get_arguments().find(|flag| flag.get_long() == Some(long) || has_alias(flag))
        };
        let synonyms =
            FLAGS.iter().filter(|(guesses, _)| guesses.contains(&name)).map(|(_, meant)| (*meant).to_owned());
        let forms = singulars(name).map(str::to_owned).chain([format!("{name}s")]);
        forms.chain(synonyms).find_map(|meant| meant.split(' ').map(find).collect())
    }

    /// The position of the argument that has this name. The first one may also be called by its noun.
    fn position_for(&self, path: &[&str], name: &str) -> Option<usize> {
        let is_named = |argument: &Arg| {
            let names = argument.get_value_names().unwrap_or_default().iter();
            names.flat_map(|it| it.split('|')).any(|it| it.eq_ignore_ascii_case(name))
        };
        let is_noun = path.iter().rev().nth(1) == Some(&name) || ["name", "id"].contains(&name);
        self.command.get_positionals().position(is_named).or(is_noun.then_some(0))
    }
}

/// Guesses, and the command that they stand for.
const COMMANDS: &[(&[&str], &str)] = &[
    (&["model set", "model update", "model set-price", "price set"], "model price"),
    (&["model alias"], "model set"),
    (&["model deploy", "deploy"], "deployment set"),
    (&["model scale", "scale"], "deployment scale"),
    (&["model restart", "rollout restart", "restart"], "deployment restart"),
    (&["deployment scale"], "deployment set"),
    (&["deployment status"], "deployment explain"),
    (&["rollout rollback", "deployment rollback", "model rollback", "rollback"], "rollout undo"),
    (&["rollout cancel"], "rollout abort"),
    (&["node cordon"], "node drain"),
    (&["node uncordon"], "node undrain"),
    (&["tenant limit", "tenant limits"], "tenant set"),
    (&["tenant disable", "tenant block"], "tenant suspend"),
    (&["tenant enable", "tenant unblock", "tenant resume"], "tenant unsuspend"),
    (&["tenant usage"], "usage --tenant"),
    (&["key regenerate"], "key rotate"),
    (&["key disable", "key block"], "key suspend"),
    (&["key enable", "key unblock", "key resume"], "key unsuspend"),
    (&["access audit-log", "access log"], "access audit"),
    (&["cluster backup create"], "cluster backup"),
    (&["sandbox list", "sandbox status"], "sandbox ps"),
    (&["cluster members"], "cluster voter"),
    (&["cluster status"], "status"),
];

/// Guesses, and the flags that they stand for in a command that has those.
const FLAGS: &[(&[&str], &str)] = &[
    (&["rpm"], "requests-per-minute"),
    (&["tpm"], "tokens-per-minute"),
    (&["tpd"], "tokens-per-day"),
    (&["concurrency", "max-concurrency", "max-parallel-requests"], "concurrent-requests"),
    (&["budget", "monthly-budget", "max-budget"], "budget-per-month"),
    (&["expires", "expiry", "ttl"], "expires-in"),
    (&["grace", "grace-period"], "overlap"),
    (&["allowed-models"], "models"),
    (&["allowed-ips", "cidr"], "networks"),
    (&["input-price", "price-input"], "input"),
    (&["output-price", "price-output"], "output"),
    (&["replicas"], "min max"),
    (&["min-replicas"], "min"),
    (&["max-replicas"], "max"),
    (&["regex"], "pattern"),
    (&["group-by"], "by"),
    (&["limit"], "last"),
    (&["out", "output", "file"], "to"),
    (&["role"], "level"),
];

/// Flags whose value, such as `json`, is a flag of its own here.
const FORMAT: [&str; 3] = ["o", "output", "format"];
