//! The patterns of the ready rules, written from the descriptions of their formats.
//!
//! None has `\b`: Chinese puts no space before a number, and Markdown puts `_` there. The [`checks`] look at the
//! neighbours of a match instead, and at its checksum.

mod checks;

use crate::patterns::{Check, Pattern};
use checks::{anywhere, at_word_start, random, whole_word};
use std::sync::{Arc, OnceLock};
use types::intent::ReadyRule;

/// They are compiled once for all guards.
pub(crate) fn patterns(rule: ReadyRule) -> &'static [Arc<Pattern>] {
    static COMPILED: [OnceLock<Vec<Arc<Pattern>>>; ReadyRule::ALL.len()] = [const { OnceLock::new() }; _];
    let compile =
        |(text, check): &(&str, Check)| Pattern::new(text, Some(*check)).expect("tests compile each");
    COMPILED[rule as usize].get_or_init(|| formats(rule).iter().map(compile).collect())
}

fn formats(rule: ReadyRule) -> &'static [(&'static str, Check)] {
    match rule {
        ReadyRule::AwsKey => &[
            ("A[KS]IA[A-Z0-9]{16}", whole_word),
            // Only its name tells a secret key or a session token from other Base64.
            (
                r#"(?i-u:secret[_ -]?access[_ -]?key|aws[_ -]?secret[_ -]?key|session_?token)(?:["'`*>:=,|\]\\ \t\r\n]|\[None|value)+(?<value>[A-Za-z0-9+/]{40,}=*)"#,
                anywhere,
            ),
        ],
        ReadyRule::AzureKey => &[
            ("(?:AccountKey|SharedAccessKey)=(?<value>[A-Za-z0-9+/]{40,}=*)", anywhere),
            ("[?&;]sig=(?<value>[A-Za-z0-9+/%]{43,}=?)", anywhere),
            // A client secret of Entra, and the keys of newer services, which have a fixed mark.
            ("[A-Za-z0-9_.~-]+[78]Q~[A-Za-z0-9_.~-]{31,34}", anywhere),
            ("[A-Za-z0-9]+JQQJ9[9D][A-Za-z0-9]{26,}=*", anywhere),
        ],
        ReadyRule::GoogleKey => &[
            ("AIza[A-Za-z0-9_-]{35}", whole_word),
            (r"(?:GOCSPX-|ya29\.(?:[a-z]\.)?)[A-Za-z0-9_-]{28,}", anywhere),
        ],
        ReadyRule::AnthropicKey => &[("sk-ant-[A-Za-z0-9_-]{24,}", at_word_start)],
        ReadyRule::OpenAiKey => &[
            ("sk-(?:(?:proj|svcacct|admin|None|or-v1)-[A-Za-z0-9_-]{20,}|[A-Za-z0-9]{32,})", at_word_start),
            // Other providers of that API: Groq, xAI, Perplexity and NVIDIA.
            ("(?:gsk_|xai-|pplx-)[A-Za-z0-9]{40,}|nvapi-[A-Za-z0-9_-]{56,}", at_word_start),
        ],
        ReadyRule::HuggingFaceToken => &[("hf_[A-Za-z0-9]{34,}", at_word_start)],
        ReadyRule::RhumbKey => &[("rk_[a-z2-7]{16}_[A-Za-z0-9]{43}", anywhere)],
        ReadyRule::GitHubToken => &[("gh[pousr]_[A-Za-z0-9]{36,}|github_pat_[A-Za-z0-9_]{36,}", anywhere)],
        ReadyRule::GitLabToken => {
            &[(r"gl(?:pat|dt|rt|ptt|oas)-[A-Za-z0-9_-]{20,}(?:\.[0-9a-z]{2}\.[0-9a-z]{9})?", at_word_start)]
        }
        ReadyRule::NpmToken => &[("npm_[A-Za-z0-9]{36,}", at_word_start)],
        ReadyRule::PyPiToken => &[("pypi-AgE[A-Za-z0-9_-]{50,}", anywhere)],
        ReadyRule::SlackToken => &[
            ("x(?:ox[abeprs]|app)-[0-9]+-[A-Za-z0-9-]{10,}", anywhere),
            (r"hooks\.slack\.com/services/(?<value>T[A-Z0-9]+/B[A-Z0-9]+/[A-Za-z0-9]{16,})", anywhere),
        ],
        ReadyRule::StripeKey => &[("(?:[sr]k_(?:live|test)|whsec)_[A-Za-z0-9]{24,}", at_word_start)],
        ReadyRule::PrivateKey => &[
            (
                "-----BEGIN [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----(?:-{0,4}[^-])+-{5,6}END [A-Z0-9 ]*-----",
                checks::private_key,
            ),
            // One that is cut off. Tools put numbers and other marks before its lines.
            (
                r#"-----BEGIN [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----(?:[ \t\r\n0-9→|:"'+#-]*[A-Za-z0-9+/=]{24,})+"#,
                anywhere,
            ),
            // The same with headers, or with the name of its file before each line.
            (
                r"-----BEGIN [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----(?:(?:-?[^-\n])*-?\n){0,4}(?:\r?\n?(?:-?[^-\n])*-?[A-Za-z0-9+/]{60,}=*)+",
                anywhere,
            ),
        ],
        ReadyRule::Jwt => &[(r"eyJ[A-Za-z0-9_-]+\.eyJ[A-Za-z0-9_-]+(?:\.[A-Za-z0-9_-]+)?", at_word_start)],
        ReadyRule::BearerToken => &[("[Bb]earer (?<value>[A-Za-z0-9._~+/-]{19,}[A-Za-z0-9_~+/-]=*)", random)],
        // `$`, `{` and `<` begin the name of a variable.
        ReadyRule::UrlPassword => &[(
            r#"://[A-Za-z0-9._~%+@-]*:(?<value>(?:%[0-9]|[!-~&&[^/@"'`\\${<%*]])[!-~&&[^/"'`\\]]*)@[A-Za-z0-9\[]"#,
            checks::url_password,
        )],
        ReadyRule::Email => &[(
            r"(?:[A-Za-z0-9À-ɏ]|[OoDd]')(?:[A-Za-z0-9À-ɏḀ-ỿ\u{300}-\u{36f}._%+-]|[OoDd]')*@(?:[A-Za-z0-9À-ɏ-]+\.)+[A-Za-z]{2,}",
            checks::email,
        )],
        ReadyRule::Phone => &[
            (r"\+[1-9](?:\)?[ \u{a0}\u{202f}\u{2011}.-]?\(?[0-9]){9,14}", checks::international_phone),
            // North America, France, Britain and China.
            (
                r"(?:\([2-9][0-9]{2}\) ?|[2-9][0-9]{2}[\u{2011}-])[0-9]{3}[ \u{2011}-][0-9]{4}",
                checks::whole_number,
            ),
            (r"[2-9][0-9]{2}\.[0-9]{3}\.[0-9]{4}", checks::whole_number),
            (r"0[1-9](?:[ \u{a0}\u{202f}.][0-9]{2}){4}", checks::whole_row),
            ("0(?:2[0-9] [0-9]{4} [0-9]{4}|[17][0-9]{2,3} [0-9]{3} ?[0-9]{3,4})", checks::whole_row),
            ("1[3-9][0-9][ -]?[0-9]{4}[ -]?[0-9]{4}", checks::chinese_phone),
        ],
        ReadyRule::Card => &[
            ("[2-6][0-9]{12,18}", checks::card),
            (r"[2-6][0-9]{3}(?:\.[0-9]{4}){3}", checks::card),
            (r"[2-6][0-9]{3}(?:[ \u{a0}\u{202f}\u{2011}-][0-9]{4}){3}", checks::card),
            (
                r"[46][0-9]{3}(?:[ \u{a0}\u{202f}\u{2011}-][0-9]{4}){3}[ \u{a0}\u{202f}\u{2011}-][0-9]{3}",
                checks::card,
            ),
            (
                r"3[0-9]{3}[ \u{a0}\u{202f}\u{2011}.-][0-9]{6}[ \u{a0}\u{202f}\u{2011}.-][0-9]{4,5}",
                checks::card,
            ),
            ("3[0-9]{3}[ -][0-9]{4}[ -][0-9]{4}[ -][0-9]{3}", checks::card),
        ],
        ReadyRule::Iban => &[(r"[A-Z]{2}[0-9]{2}(?:[ \u{a0}\u{202f}-]?[A-Z0-9]){11,30}", checks::iban)],
    }
}

#[cfg(test)]
mod tests;
