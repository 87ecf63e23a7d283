use super::*;
use crate::masker::tests::streamed;
use crate::search::tests::{READY, masked_text};

/// The value is between `«` and `»`. A number after `#` stands for as many letters and digits, so that no scanner takes
/// this file for a leak.
fn samples(rule: ReadyRule) -> &'static [&'static str] {
    match rule {
        ReadyRule::AwsKey => &[
            "«AKIAIOSFODNN7EXAMPLE»",
            "\x1b[01;32m«AKIAIOSFODNN7EXAMPLE»",
            "env[\"AWS_SECRET_ACCESS_KEY\"] = «#40»",
            "aws_secret_access_key = «#40»",
            r#""SecretAccessKey": "«#40»""#,
        ],
        ReadyRule::AzureKey => {
            &["AccountKey=«#86==»;", "?sv=1&sig=«#43%3D»", "«abc8Q~#34»", "«#52JQQJ99#26»"]
        }
        ReadyRule::GoogleKey => &["«AIza#35»", "«GOCSPX-#28»", "«ya29.#90»"],
        ReadyRule::AnthropicKey => &["«sk-ant-api03-#95»"],
        ReadyRule::OpenAiKey => &[
            "«sk-#48»",
            "«gsk_#52»",
            "«xai-#80»",
            "«pplx-#48»",
            "«nvapi-#30_#33»",
            "Bearer «sk-proj-#40_#40»",
        ],
        ReadyRule::HuggingFaceToken => &["«hf_#34»"],
        ReadyRule::RhumbKey => &["«rk_aaaaaaaaaaaaaaaa_#43»"],
        ReadyRule::GitHubToken => &["«ghp_#36»", "«github_pat_#22_#59»"],
        ReadyRule::GitLabToken => &["«glpat-#20»"],
        ReadyRule::NpmToken => &["«npm_#36»"],
        ReadyRule::PyPiToken => &["«pypi-AgE#90»"],
        ReadyRule::SlackToken => &["«xoxb-1-2-#24»", "hooks.slack.com/services/«T0/B0/#24»"],
        ReadyRule::StripeKey => &["«sk_live_#24»"],
        ReadyRule::PrivateKey => &[
            "«-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\n#64\nAA==\n-----END RSA PRIVATE KEY-----»",
            r"«-----BEGIN PRIVATE KEY-----\n#64\n-----END PRIVATE KEY-----»\n",
            "«-----BEGIN RSA PRIVATE KEY-----\nk.pem-2-Proc-Type: 4\nk.pem-3-\nk.pem-4-#64\nk.pem-5-#64»",
            "«-----BEGIN OPENSSH PRIVATE KEY-----\n  2→#70\n  3→#70»",
        ],
        ReadyRule::Jwt => &["«eyJ#17.eyJ#40.#43»"],
        ReadyRule::BearerToken => &["Bearer «#30»."],
        ReadyRule::UrlPassword => &["postgres://app:«p@ss!»@db:5432/x", "x://u@h:«%40bc»@db"],
        ReadyRule::Email => {
            &["<«ann.lee+x@mail.example.co.uk»>", "«josé@société.fr».", "'«sean.o'neil@example.ie»'"]
        }
        ReadyRule::Phone => &[
            "«+1 (415) 555-0132»",
            "«+33 6 39 98 12 34»",
            "«+8613800138000» 2024-01-05",
            "«(415) 555-0132»",
            "«06 39 98 12 34»",
            "电话：«13800138000»",
        ],
        ReadyRule::Card => &[
            "«4111111111111111».0",
            "«4111.1111.1111.1111».",
            "[«4111 1111 1111 1111»]",
            "2024 «5555 5555 5555 4444» 123",
            "_«3782-822463-10005»_",
            "«3782.822463.10005»",
            "«4111\u{2011}1111\u{2011}1111\u{2011}1111»",
        ],
        ReadyRule::Iban => {
            &["«DE89 3704 0044 0532 0130 00» BIC", "«FR1420041010050500013M02606»", "«NO9386011117947»"]
        }
    }
}

fn filled(sample: &str) -> String {
    let mut parts = sample.split('#');
    let start = parts.next().unwrap().to_owned();
    parts.fold(start, |all, part| all + &"aB3".repeat(33)[..part[..2].parse().unwrap()] + &part[2..])
}

#[test]
fn each_rule_masks_its_formats_in_prompts_and_in_streams_that_are_split_anywhere() {
    for rule in ReadyRule::ALL {
        for (sample, (start, end)) in samples(rule)
            .iter()
            .flat_map(|it| [("", ""), ("see ", ", ok"), ("号码", "。")].map(|around| (it, around)))
        {
            let sample = format!("{start}{}{end}", filled(sample));
            let [before, _, after] = Vec::from_iter(sample.split(['«', '»']))[..] else {
                panic!("{sample}")
            };
            let expected = format!("{before}[{}_1]{after}", rule.as_str().to_uppercase().replace('-', "_"));
            let text = sample.replace(['«', '»'], "");
            assert_eq!(masked_text(&READY, "content", &text), expected);
            assert_eq!(streamed(&READY, 0, &Vec::from_iter(text.split_inclusive(|_| true))), expected);
            for (at, _) in text.char_indices() {
                assert_eq!(streamed(&READY, 0, &[&text[..at], &text[at..]]), expected, "{at}");
            }
        }
    }
}

#[test]
fn what_only_looks_alike_stays() {
    for text in [
        "4111111111111112 0.4111111111111111 a4111111111111111 1798891203356 41111111111111110000",
        "DE88 3704 0044 0532 0130 00, XX89370400440532013000",
        r"git@github.com:a/b icon@2x.png lodash@4.17.21 \n@pytest.fixture",
        "+2026-01-15 12:30, +3.14159265358, 00 01 02 03 04 05 06, 13800138000, 192.168.100.1000, 252.227-7013",
        "task-#40 Bearer YOUR_ACCESS_TOKEN_GOES_HERE https://a:${PASSWORD}@b http://a:80/@b http://a:80?c@d",
        r#"pem.replace("-----BEGIN PRIVATE KEY-----", "").replace("-----END PRIVATE KEY-----", "")"#,
    ] {
        let text = filled(text);
        assert_eq!(masked_text(&READY, "content", &text), text);
        assert_eq!(streamed(&READY, 0, &Vec::from_iter(text.split_inclusive(|_| true))), text);
    }
}
