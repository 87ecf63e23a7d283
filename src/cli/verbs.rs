//! The five verbs that all nouns share. For each noun and verb, [`NOUNS`] names the command that does it, or says what to
//! do instead. Every word of [`VERBS`] then works with every noun.

use Cell::{By, Instead};
use std::ffi::OsString;

/// The words for each verb. The manual uses the first, or `add` for what exists outside of Rhumb.
pub(super) const VERBS: [&[&str]; 5] = [
    &["create", "add"],
    &["list", "ls"],
    &["show", "get", "describe"],
    &["set", "update", "edit"],
    &["remove", "delete", "rm"],
];

#[derive(Debug, Clone, Copy)]
pub(super) enum Cell {
    /// The command below the noun that does it.
    By(&'static str),
    /// The noun lacks this verb, and this is the advice.
    Instead(&'static str),
}

const CREATE: Cell = By("create");
const ADD: Cell = By("add");
const LIST: Cell = By("list");
const SHOW: Cell = By("show");
const SET: Cell = By("set");
const REMOVE: Cell = By("remove");

/// Each noun, its spelling in earlier releases if that differs, and a cell for each of [`VERBS`].
#[rustfmt::skip]
pub(super) const NOUNS: &[(&[&str], [Cell; 5])] = &[
    (&["tenant"], [CREATE, LIST, SHOW, SET, REMOVE]),
    (&["key"], [CREATE, LIST, SHOW, SET, By("revoke")]),
    (&["issuer"], [CREATE, LIST, SHOW, SET, REMOVE]),
    (&["tool"], [CREATE, LIST, SHOW, SET, REMOVE]),
    (&["guard"], [CREATE, LIST, SHOW, SET, REMOVE]),
    (&["model"], [ADD, LIST, SHOW, SET, REMOVE]),
    (&["deployment"], [CREATE, LIST, SHOW, SET, REMOVE]),
    (&["domain"], [CREATE, LIST, SHOW, SET, REMOVE]),
    (&["rollout split", "split"], [SET, LIST, SHOW, SET, REMOVE]),
    (&["access operator", "operator"], [By("invite"), LIST, SHOW, SET, REMOVE]),
    (&["node"], [ADD, LIST, SHOW, Instead("run `rhumb node add` again, with the options to change"), REMOVE]),
    (&["model adapter", "adapter"], [ADD, LIST, SHOW, Instead("an adapter never changes; `rhumb model adapter add` adds another"), REMOVE]),
    (&["domain tls", "tls"], [ADD, LIST, SHOW, Instead("`rhumb domain tls add` replaces a certificate"), REMOVE]),
    (&["cluster voter", "member"], [ADD, LIST, SHOW, Instead("`rhumb cluster voter replace` moves a voter to another host"), REMOVE]),
    (&["host"], [By("invite"), LIST, SHOW, Instead("`rhumb host invite --host` gives a host more roles"), REMOVE]),
    (&["access api-token", "api-token"], [CREATE, LIST, SHOW, Instead("a token never changes; create another, and revoke this one"), By("revoke")]),
    (&["access token", "token"], [
        Instead("`rhumb host invite` and `rhumb access operator invite` make tokens"),
        LIST,
        SHOW,
        Instead("a token never changes; invite again, and withdraw this one"),
        By("withdraw"),
    ]),
    (&["region"], [
        Instead("`rhumb host invite --region` adds a region with its first host"),
        LIST,
        SHOW,
        SET,
        Instead("`rhumb region drain` stops its traffic, and `rhumb apply --prune` removes it"),
    ]),
    (&["rollout"], [
        By("start"),
        LIST,
        SHOW,
        Instead("`rhumb rollout pause`, `resume` and `promote` steer a rollout"),
        Instead("`rhumb rollout abort` ends a rollout, and `rhumb rollout undo` reverts one"),
    ]),
    (&["batch"], [
        Instead("tenants create batches at /v1/batches"),
        LIST,
        SHOW,
        Instead("a batch never changes; `rhumb batch cancel` ends it"),
        Instead("`rhumb batch cancel` ends a batch, and `rhumb store erase` erases a tenant's data"),
    ]),
    (&["transcript"], [
        Instead("`rhumb tenant set --keep-transcripts` keeps chats, and `rhumb transcript export` makes an export"),
        LIST,
        Instead("`rhumb transcript export --local-copy` writes chats to a file"),
        Instead("`rhumb tenant set --keep-transcripts` changes what is kept"),
        REMOVE,
    ]),
    (&["job"], [By("run"), LIST, SHOW, Instead("a job never changes; `rhumb job cancel` ends it"), REMOVE]),
    (&["store"], [
        Instead("`rhumb region set --store` gives a region a store"),
        LIST,
        Instead("`rhumb store list` shows all that is known of each store"),
        Instead("`rhumb region set --store` gives a region another store"),
        Instead("`rhumb store erase` erases a tenant's data, and `rhumb store forget` drops a former store"),
    ]),
    (&["request"], [
        Instead("clients send requests; so does `rhumb drill load`"),
        LIST,
        By("explain"),
        Instead("a request never changes"),
        Instead("edges forget all but their last ten thousand requests"),
    ]),
    (&["drill"], [
        Instead("`rhumb drill show` prints a drill, from which to start your own file"),
        LIST,
        SHOW,
        Instead("`rhumb drill show` prints a drill, which you can edit and run as a file"),
        Instead("drills are built in, or files of yours"),
    ]),
    (&["model suspension", "suspension"], [
        Instead("edges suspend what crashes engines; for a tenant, there is `rhumb tenant suspend`"),
        LIST,
        Instead("`rhumb model suspension list` shows all that is known of each"),
        Instead("`rhumb model suspension lift` ends a suspension"),
        By("lift"),
    ]),
    (&["access approval", "approval"], [
        Instead("a command that needs approval asks for it; `rhumb access approval give` approves"),
        LIST,
        Instead("`rhumb access approval list` shows each request in full"),
        By("require"),
        Instead("`rhumb access approval off` ends the need for approvals"),
    ]),
    (&["access audit", "audit"], [
        Instead("voters write the audit log"),
        LIST,
        Instead("`rhumb access audit list` shows entries"),
        Instead("the audit log never changes"),
        Instead("the audit log never changes"),
    ]),
];

/// Makes each word of a verb an unlisted alias of the command that does it.
pub(super) fn add_synonyms(mut root: clap::Command) -> clap::Command {
    for (spellings, cells) in NOUNS {
        for spelling in *spellings {
            let noun =
                spelling.split(' ').try_fold(&mut root, |parent, name| parent.find_subcommand_mut(name));
            let noun = noun.expect("a test finds each noun");
            for (words, cell) in VERBS.iter().zip(cells) {
                let By(name) = cell else { continue };
                let command = noun.find_subcommand_mut(name).expect("a test finds each verb");
                *command = std::mem::take(command).aliases(words.iter().filter(|word| *word != name));
            }
        }
    }
    root
}

/// What to do instead, if a command line has a verb that its noun lacks.
pub(super) fn advice(line: &[OsString]) -> Option<String> {
    for (spellings, cells) in NOUNS {
        for spelling in *spellings {
            let mut typed = line.iter().skip(1);
            if !spelling.split(' ').all(|name| typed.next().is_some_and(|word| word == name)) {
                continue;
            }
            let verb = typed.next()?.to_str()?;
            let found = VERBS.iter().zip(cells).find(|(words, _)| words.contains(&verb));
            if let Some((_, Instead(advice))) = found {
                return Some(format!("there is no `{spelling} {verb}`: {advice}\n"));
            }
        }
    }
    None
}
