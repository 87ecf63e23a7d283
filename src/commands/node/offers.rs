//! Chooses the models that a new or changed node offers, from its server's list.

use operator::error::Invalid;
use operator::node::add::Offer;
use stock::Listing;
use types::intent::OpenAiServer;

/// A node that exists keeps its models, and gains only those that are named.
pub fn offers(
    named: &[Offer],
    listing: &Listing,
    before: Option<&OpenAiServer>,
) -> Result<Vec<Offer>, Invalid> {
    if let Some(missing) = named.iter().find(|offer| listing.model(offer.served_as.as_str()).is_none()) {
        return Err(Invalid::NotListed { model: missing.served_as.clone(), listed: listing.names() });
    }
    let mut offers = named.to_vec();
    if let Some(before) = before {
        for name in before.models.iter().filter(|name| named.iter().all(|offer| offer.name != **name)) {
            offers.push(Offer {
                name: name.clone(),
                served_as: before.served_name(name).parse()?,
                context_length: None,
            });
        }
        // The order stays, so that the same call changes nothing the second time.
        offers.sort_by_key(|offer| {
            before.models.iter().position(|name| *name == offer.name).unwrap_or(usize::MAX)
        });
    } else if offers.is_empty() {
        if !(1..=UNNAMED_MODELS_MAX).contains(&listing.models.len()) {
            return Err(Invalid::ModelsToOffer(listing.models.len()));
        }
        let listed = listing.models.iter().map(|model| match (&model.parent, &model.aliases[..]) {
            (Some(_), [adapter]) => Offer::from_listed(adapter),
            _ => Offer::from_listed(&model.name),
        });
        offers = listed.collect::<Result<_, _>>()?;
    }
    for offer in &mut offers {
        offer.served_as = listing.request_name(offer.served_as.as_str()).parse()?;
        offer.context_length = listing.model(offer.served_as.as_str()).and_then(|model| model.context);
    }
    Ok(offers)
}

/// A provider lists hundreds, and an operator hardly wants to offer all of them.
const UNNAMED_MODELS_MAX: usize = 32;
