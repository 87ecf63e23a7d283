//! Says who the claims of an identity provider name, and at which level. Pure.

use crate::Person;
use configuration::console::OidcFile;
use data_encoding::HEXLOWER;
pub(super) use jwt::Claims;
use jwt::texts;
use serde_json::Value;
use types::UnixMs;
use types::access::Level;

/// Why a person may not sign in, although the provider knows them. Each has their display name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denied {
    #[error("{0} is neither among the viewers nor among the operators")]
    NotListed(String),
    #[error(
        "{0} is listed, but the identity provider does not say that this address is verified; with Entra ID, add the \
         optional claims `email` and `xms_edov` to the ID token"
    )]
    Unverified(String),
    #[error(
        "{0} is in too many groups for a token, so the identity provider has sent none; let it send only the groups that \
         are assigned to the application, or use app roles"
    )]
    TooManyGroups(String),
    #[error(
        "{0} is neither among the viewers nor among the operators, and the identity provider has sent no claim `{1}`; \
         check `scopes` and `groups_claim`"
    )]
    NoGroups(String, String),
}

/// The standard lets providers leave all but the subject out of the token. Okta's has an address, but does not say
/// whether it is verified.
pub(super) fn are_complete(token: &Claims, settings: &OidcFile) -> bool {
    token.contains_key(&settings.groups_claim) && verified_address(token).is_some()
}

/// Adds what the provider's UserInfo endpoint says. The token takes precedence, since it is signed.
pub(super) fn with_user_info(token: Claims, user_info: Value) -> Claims {
    let Value::Object(mut all) = user_info else { return token };
    if all.get("sub") != token.get("sub") {
        return token;
    }
    if token.get("email").is_some_and(|address| Some(address) != all.get("email")) {
        all.retain(|name, _| !VERIFIED.contains(&name.as_str()));
    }
    all.extend(token);
    all
}

pub(super) fn person(claims: &Claims, settings: &OidcFile, now: UnixMs) -> Result<Person, Denied> {
    let (email, subject) = (verified_address(claims), text(claims, "sub").unwrap_or_default());
    let title = email.or(text(claims, "preferred_username")).unwrap_or(subject);
    let title = String::from_iter(title.chars().filter(|letter| !letter.is_control()).take(TITLE_CHARS_MAX));
    let groups = claims.get(&settings.groups_claim).map(texts).unwrap_or_default();
    let Some(level) = level(settings, &groups, email) else { return Err(denied(claims, settings, title)) };
    // The audit log only has room for a label. The hash tells apart people whose names look alike there.
    let letters = title
        .to_ascii_lowercase()
        .replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '@', "-");
    let letters = String::from_iter(letters.chars().take_while(|letter| *letter != '@').take(NAME_CHARS_MAX));
    let hash = blake3::hash(format!("{}\n{subject}", settings.issuer).as_bytes());
    let name =
        format!("sso-{letters}-{}", HEXLOWER.encode(&hash.as_bytes()[..4])).parse().expect("it is a label");
    Ok(Person { name, title, level, is_invited: false, enrolled: now })
}

/// A claim with one value need not be a list.
fn level(settings: &OidcFile, groups: &[&str], email: Option<&str>) -> Option<Level> {
    let is_meant = |who: &String| match who.split_once(':') {
        Some(("group", group)) => groups.contains(&group),
        Some(("email", address)) => email.is_some_and(|email| email.eq_ignore_ascii_case(address)),
        _ => false,
    };
    let levels = [(&settings.operators, Level::Operator), (&settings.viewers, Level::Viewer)];
    levels.into_iter().find(|(listed, _)| listed.iter().any(is_meant)).map(|(_, level)| level)
}

fn denied(claims: &Claims, settings: &OidcFile, title: String) -> Denied {
    let claim = &settings.groups_claim;
    let lists_groups =
        settings.operators.iter().chain(&settings.viewers).any(|who| who.starts_with("group:"));
    // Entra ID then refers to its Graph API.
    let are_elsewhere = claims.get("_claim_names").is_some_and(|names| names.get(claim).is_some());
    if ["email", "preferred_username"].iter().any(|name| level(settings, &[], text(claims, name)).is_some())
        && verified_address(claims).is_none()
    {
        Denied::Unverified(title)
    } else if !lists_groups || claims.contains_key(claim) {
        Denied::NotListed(title)
    } else if are_elsewhere {
        Denied::TooManyGroups(title)
    } else {
        Denied::NoGroups(title, claim.clone())
    }
}

fn verified_address(claims: &Claims) -> Option<&str> {
    let verdict = VERIFIED.iter().find_map(|name| claims.get(*name))?;
    text(claims, "email").filter(|_| *verdict == true || *verdict == "true" || *verdict == "1")
}

fn text<'a>(claims: &'a Claims, name: &str) -> Option<&'a str> {
    claims.get(name)?.as_str()
}

/// The standard's claim, and that of Entra ID: the owner of the address's domain is verified.
const VERIFIED: [&str; 2] = ["email_verified", "xms_edov"];
const TITLE_CHARS_MAX: usize = 100;
/// With `sso-` and the hash, a label has 32.
const NAME_CHARS_MAX: usize = 19;

#[cfg(test)]
mod tests {
    use super::*;
    use configuration::console::ConsoleFile;
    use proptest::prelude::*;
    use serde_json::json;

    /// The settings that the manual gives under a provider's name.
    fn recipe(provider: &str) -> OidcFile {
        let manual = include_str!("../../../../docs/tasks/console.md");
        let section = manual.split_once(&format!("### {provider}\n")).unwrap().1;
        let block = section.split_once("[console.oidc]\n").unwrap().1.split_once("```").unwrap().0;
        let file = ConsoleFile { oidc: Some(toml::from_str(block).unwrap()), ..ConsoleFile::default() };
        assert_eq!(file.problems(), [""; 0]);
        file.oidc.unwrap()
    }

    fn sign_in(settings: &OidcFile, token: Value, user_info: Value) -> Result<Level, Denied> {
        let mut claims: Claims = serde_json::from_value(token).unwrap();
        if !are_complete(&claims, settings) {
            claims = with_user_info(claims, user_info);
        }
        person(&claims, settings, UnixMs(0)).map(|it| it.level)
    }

    const ADA: &str = "ada@example.net";

    #[test]
    fn entra_id_has_roles_and_its_own_word_for_verified() {
        let settings = recipe("Entra ID");
        assert!(!settings.scopes.contains(&"groups".to_owned()), "Entra ID rejects that scope");
        let with = |settings: &OidcFile, more: Value| {
            let mut token = json!({ "sub": "AAkq", "ver": "2.0", "preferred_username": ADA });
            token.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap());
            sign_in(settings, token, json!({ "sub": "AAkq", "name": "Ada", "email": ADA }))
        };
        assert_eq!(with(&settings, json!({ "roles": ["Rhumb.Operator"] })), Ok(Level::Operator));
        for verified in [json!(true), json!("1")] {
            assert_eq!(with(&settings, json!({ "email": ADA, "xms_edov": verified })), Ok(Level::Viewer));
        }
        // The administrator of any tenant can give a guest this address.
        for more in [json!({}), json!({ "email": ADA }), json!({ "email": ADA, "xms_edov": false })] {
            assert_eq!(with(&settings, more), Err(Denied::Unverified(ADA.to_owned())));
        }
        let mut by_groups = settings;
        (by_groups.groups_claim, by_groups.viewers) = ("groups".to_owned(), Vec::new());
        let overage = json!({ "_claim_names": { "groups": "src1" }, "_claim_sources": { "src1": {} } });
        assert_eq!(with(&by_groups, overage), Err(Denied::TooManyGroups(ADA.to_owned())));
        assert_eq!(with(&by_groups, json!({})), Err(Denied::NoGroups(ADA.to_owned(), "groups".to_owned())));
    }

    #[test]
    fn okta_says_only_at_its_user_info_endpoint_that_an_address_is_verified() {
        let with = |groups: Value, user_info: Value| {
            let token = json!({ "sub": "00u1", "preferred_username": "ada", "email": ADA, "groups": groups });
            sign_in(&recipe("Okta"), token, user_info)
        };
        let verified =
            |subject: &str, email: &str| json!({ "sub": subject, "email": email, "email_verified": true });
        assert_eq!(with(json!(["Everyone", "sre"]), Value::Null), Ok(Level::Operator));
        assert_eq!(with(json!(["Everyone"]), verified("00u1", ADA)), Ok(Level::Viewer));
        for another in [verified("00u2", ADA), verified("00u1", "eve@example.net")] {
            assert_eq!(with(json!(["SRE", ADA]), another), Err(Denied::Unverified("ada".to_owned())));
        }
        let thin =
            sign_in(&recipe("Okta"), json!({ "sub": "00u1" }), json!({ "sub": "00u1", "groups": ["sre"] }));
        assert_eq!(thin, Ok(Level::Operator));
    }

    #[test]
    fn google_has_a_domain_instead_of_groups() {
        let with = |email: &str, domain: Value| {
            let token = json!({ "sub": "1076", "email": email, "email_verified": true, "hd": domain });
            sign_in(&recipe("Google"), token, Value::Null)
        };
        assert_eq!(with("Ada@example.net", json!("example.net")), Ok(Level::Operator));
        assert_eq!(with("bob@example.net", json!("example.net")), Ok(Level::Viewer));
        // A private account can have an address of the company, but not its domain.
        assert_eq!(
            with("bob@example.net", Value::Null),
            Err(Denied::NotListed("bob@example.net".to_owned()))
        );
    }

    proptest! {
        #[test]
        fn any_name_becomes_a_label(name: String) {
            let token = json!({ "groups": "sre", "preferred_username": name });
            prop_assert!(sign_in(&recipe("Okta"), token, Value::Null).is_ok());
        }
    }
}
