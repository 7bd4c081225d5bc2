//! Turns a submitted form into one call of the API. Its fields are those of the call's message, so no form needs code of its own.
//! A field that the form lacks is left out, and so is a blank number. `nic.ip` is a field of a message inside, and
//! `data_disks.0.name` one of a list's item; an item that is all blank is dropped. `cdroms.second` is one more
//! control for a list of texts.
//!
//! | field | meaning |
//! | --- | --- |
//! | `_do` | the call and its fixed fields, on the button: `SetVmPower?wanted=stopped` |
//! | `_each` | `ID NAME` of each selected VM; the call is made for each |
//! | `_count` | more than 1 turns `CreateVm` into `CreateVms` |
//! | `_unit` | a name whose end tells the unit of the field `value`; see `units.rs` |
//! | `_clear` | a field that is sent empty when it is blank, and not left out |
//! | `_erase` | a secret text that the person has chosen to remove |
//! | `_then` | the page to show afterwards; `{id}` is the id in the reply |
//! | `_title`, `_warning`, `_sure` | the dialog's title, its warning, and the text that the person must type in it; see `dialog.rs` |
//! | `_listed`, `_confirm` | the answer to a dialog: the digest of its list, and the text that was typed |
//! | `_was.NAME` | the value that the form showed in the field; see `merge.rs` |
//! | `_form` | which form of the page was sent |
//! | `_request` | makes the request id, so that a form that is sent twice counts once |

use api::{RequestId, error::ApiError, proto};
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, ReflectMessage, Value};

use super::{Visit, dialog, units::Unit, visit::ROWS};
use crate::http::{self, Asked, Fields};

/// Limits the number in a field's name, to the most cards or disks of a machine.
const MAX_ITEMS: usize = 8;

/// Makes the API call of a submitted form, or of those of its fields that are `changed`. Returns the page to redirect to, or stores
/// in `visit` what a page must show.
pub(super) async fn submit(visit: &mut Visit<'_>, changed: Option<Fields>) -> Option<String> {
    let action = visit.sent("_do").unwrap_or_default().to_owned();
    let (method, fixed) = action.split_once('?').unwrap_or((&action, ""));
    let typed = visit.form.len();
    visit.form.extend(http::pairs(fixed));
    let mut then = visit.sent("_then").map_or_else(|| visit.here(), |then| visit.link(then));
    if visit.sent("_form") == Some("ticked") {
        visit.refusals = each_ticked(visit, method).await;
        return visit.refusals.is_empty().then_some(then);
    }
    let (method, fields) = match visit.sent("_count").filter(|count| !["", "1"].contains(&count.trim())) {
        Some(count) if method == api::calls::CreateVm.name => {
            then = visit.link("/vms");
            (api::calls::CreateVms.name, several(visit, count))
        }
        _ => {
            let with_fixed = |fields: Fields| fields.into_iter().chain(http::pairs(fixed)).collect();
            let fields = changed.map_or_else(|| visit.form.clone(), with_fixed);
            (method, without_kept_clears(fields, &visit.form))
        }
    };
    let reply = confirmed_call(visit, method, &fields).await.map_err(|error| visit.refusals.push(error)).ok()??;
    if let Some(unfinished) = unfinished(&reply) {
        visit.form.truncate(typed);
        visit.unfinished = Some(unfinished);
        return None;
    }
    let then = then.replace("{id}", &text(&reply, "id").unwrap_or_default());
    (visit.secret, visit.answer, visit.form) = (secret(&reply), answer(&reply), Fields::new());
    // A redirection would lose the secret and the answer.
    visit.go_to(&then);
    (visit.secret.is_none() && visit.answer.is_none()).then_some(then)
}

/// Makes the call, unless a dialog must be answered first.
async fn confirmed_call(
    visit: &mut Visit<'_>,
    method: &str,
    fields: &Fields,
) -> Result<Option<DynamicMessage>, ApiError> {
    let asked = request(visit, method, fields)?;
    visit.dialog = dialog::before(visit, method, &asked).await?;
    if visit.dialog.is_some() { Ok(None) } else { call(visit, method, &asked).await.map(Some) }
}

/// Drops each `_clear` of the button whose field was left out as untouched.
fn without_kept_clears(mut fields: Fields, form: &Fields) -> Fields {
    let has = |fields: &Fields, name: &str| fields.iter().any(|pair| pair.0 == name);
    let sent = fields.clone();
    fields.retain(|(name, cleared)| name != "_clear" || has(&sent, cleared) || !has(form, cleared));
    fields
}

fn text(message: &DynamicMessage, name: &str) -> Option<String> {
    message.get_field_by_name(name)?.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Returns label and text of what a reply shows only once.
fn secret(reply: &DynamicMessage) -> Option<(String, String)> {
    let labelled = |label: &str, of, name| Some((format!("{label} of {}", text(reply, of)?), text(reply, name)?));
    let invitation = || Some(("Command for the new host".into(), text(reply, "token").and(text(reply, "command"))?));
    let of_login = || secret(reply.get_field_by_name("login")?.as_message()?);
    let warned = |(label, secret): (String, String)| match text(reply, "warning") {
        Some(warning) => (format!("{label} ({warning})"), secret),
        None => (label, secret),
    };
    labelled("Token", "name", "token")
        .or_else(|| labelled("Variables", "name", "environment").map(warned))
        .or_else(|| labelled("Password", "user", "password"))
        .or_else(invitation)
        .or_else(of_login)
}

/// Returns what the servers of a receiver have answered to a test.
fn answer(reply: &DynamicMessage) -> Option<String> {
    let answers = reply.get_field_by_name("answers")?;
    let answers: Vec<&str> = answers.as_list()?.iter().filter_map(Value::as_str).collect();
    Some(format!("Delivered. {}", answers.join("; ")))
}

/// Returns how far a copy is whose call must be made again.
fn unfinished(reply: &DynamicMessage) -> Option<proto::Progress> {
    let copy =
        (reply.descriptor().name() == "SaveSetAsideReply").then(|| reply.transcode_to::<proto::SaveSetAsideReply>())?;
    let copy = copy.ok().filter(|copy| copy.image.is_none())?;
    let percent = (copy.done_bytes / (copy.total_bytes / 100).max(1)).min(100) as u32;
    Some(proto::Progress { step: "copying the disk".into(), percent })
}

fn several(visit: &Visit, count: &str) -> Fields {
    let inside = |(name, text): &(String, String)| {
        (if name.starts_with('_') { name.clone() } else { format!("vm.{name}") }, text.clone())
    };
    visit.form.iter().map(inside).chain([("count".into(), count.into())]).collect()
}

async fn each_ticked(visit: &Visit<'_>, method: &str) -> Vec<ApiError> {
    let ticked: Vec<_> =
        visit.form.iter().filter(|pair| pair.0 == "_each").filter_map(|pair| pair.1.split_once(' ')).collect();
    if !(1..=ROWS).contains(&ticked.len()) {
        return vec![ApiError::invalid(format!("tick 1 to {ROWS} VMs first"))];
    }
    let mut refusals = Vec::new();
    for (id, name) in ticked {
        let fields = [visit.form.clone(), vec![("vm".into(), id.into())]].concat();
        if let Err(error) = async { call(visit, method, &request(visit, method, &fields)?).await }.await {
            refusals.push(ApiError { message: format!("VM {name}: {}", error.message), ..error });
        }
    }
    refusals
}

fn request(visit: &Visit, method: &str, fields: &Fields) -> Result<Asked, ApiError> {
    let known = visit.api.method(method).ok_or_else(|| ApiError::invalid("the form names no call"))?;
    let mut asked = Asked::new(known.input());
    if let Some(base) = &visit.present().base {
        asked.message.merge(&base[..]).map_err(|_| ApiError::invalid("the form names another call than its page"))?;
    }
    fill(&mut asked, fields)?;
    Ok(asked)
}

/// The request id follows from the form's own and from the request, so the same form with the same values counts once.
async fn call(visit: &Visit<'_>, method: &str, asked: &Asked) -> Result<DynamicMessage, ApiError> {
    let known = visit.api.method(method).ok_or_else(|| ApiError::invalid("the form names no call"))?;
    let context = format!("{:?}", (visit.sent("_request"), method, &asked.given));
    let mut id = [0; 16];
    blake3::Hasher::new()
        .update(context.as_bytes())
        .update(&asked.message.encode_to_vec())
        .finalize_xof()
        .fill(&mut id);
    http::read(&known.output(), visit.submit(method, RequestId(u128::from_le_bytes(id)), asked).await?)
}

fn fill(asked: &mut Asked, fields: &Fields) -> Result<(), ApiError> {
    let values = |of: &'static str| fields.iter().filter(move |it| it.0 == of && !it.1.is_empty()).map(|it| &it.1);
    let typed = || fields.iter().filter(|(name, _)| !name.starts_with('_'));
    for name in typed().map(|it| &it.0).chain(values("_erase")) {
        forget(&mut asked.message, name);
    }
    for (name, text) in typed() {
        let refused = |why| ApiError::invalid(format!("{name}: {why}")).about(name);
        let text = match values("_unit").next().filter(|_| name == "value" && !text.trim().is_empty()) {
            Some(unit) => Unit::of(unit).read_setting(text.trim()).map_err(refused)?.to_string(),
            None => text.clone(),
        };
        if set(&mut asked.message, name, &text).map_err(refused)? {
            asked.given.insert(name.clone());
        }
    }
    for name in values("_clear").chain(values("_erase")) {
        // A field inside a message is empty already, and has no other way to say so.
        if asked.given.insert(name.clone()) && !name.contains('.') {
            let cleared = asked.message.try_set_field_by_name(name, Value::String(String::new()));
            cleared.map_err(|_| ApiError::invalid(format!("{name}: it is empty; type a value")).about(name))?;
        }
    }
    drop_blank_items(&mut asked.message);
    Ok(())
}

/// Takes a field out of the request that a form copies, also where it has that text as bytes.
fn forget(message: &mut DynamicMessage, path: &str) {
    match path.split_once('.') {
        Some((outer, inner)) if message.has_field_by_name(outer) => {
            if let Some(outer) = message.get_field_by_name_mut(outer).and_then(Value::as_message_mut) {
                forget(outer, inner);
            }
        }
        Some(_) => {}
        None => [path, &format!("{path}_base64")].into_iter().for_each(|name| message.clear_field_by_name(name)),
    }
}

fn drop_blank_items(message: &mut DynamicMessage) {
    for (_, value) in message.fields_mut() {
        match value {
            Value::Message(inner) => drop_blank_items(inner),
            Value::List(items) => {
                items.retain(|item| item.as_message().is_none_or(|item| item.fields().next().is_some()))
            }
            _ => {}
        }
    }
}

/// Sets a field from user input, and returns whether it counts as given. Lists of texts are separated by commas.
fn set(message: &mut DynamicMessage, name: &str, text: &str) -> Result<bool, String> {
    let (name, inner) = name.split_once('.').unwrap_or((name, ""));
    let field = message.descriptor().get_field_by_name(name).ok_or("there is no such field")?;
    let is_number = matches!(field.kind(), Kind::Uint32 | Kind::Uint64);
    if text.trim().is_empty() && inner.is_empty() && (is_number || field.supports_presence()) {
        return Ok(false);
    }
    match (message.get_field_mut(&field), field.kind()) {
        (Value::Message(message), _) => return set(message, inner, text),
        (Value::List(items), Kind::Message(shape)) => {
            let (number, inner) = inner.split_once('.').ok_or("a form cannot have this field")?;
            let number =
                number.parse::<usize>().ok().filter(|number| *number < MAX_ITEMS).ok_or("there is no such item")?;
            items.resize(items.len().max(number + 1), Value::Message(DynamicMessage::new(shape)));
            return items[number].as_message_mut().map_or(Ok(false), |item| set(item, inner, text));
        }
        (Value::List(items), Kind::String) => {
            // The service splits a text of keys, and counts its lines in a refusal.
            let parts = text.split(|c| c == ',' && name != "ssh_keys").map(str::trim);
            items.extend(parts.filter(|part| !part.is_empty()).map(|part| Value::String(part.into())));
        }
        (Value::List(items), Kind::Uint64) => {
            items.push(Value::U64(text.trim().parse().map_err(|_| format!("'{text}' is not a whole number"))?));
        }
        (value, _) => *value = parsed(&field, text)?,
    }
    Ok(true)
}

/// Reads a value as people type it. The field's name tells its unit.
fn parsed(field: &FieldDescriptor, text: &str) -> Result<Value, String> {
    let (name, word) = (field.name(), text.trim());
    Ok(match field.kind() {
        _ if field.is_list() => return Err("a form cannot have this field".into()),
        Kind::String
            if name == "user_data" || field.parent_message().name() == "SetParameterRequest" && name == "value" =>
        {
            Value::String(text.replace("\r\n", "\n"))
        }
        Kind::String => Value::String(word.into()),
        Kind::Bool => Value::Bool(word == "true"),
        Kind::Uint32 => {
            Value::U32(Unit::of(name).read(word)?.try_into().map_err(|_| format!("'{word}' is too large"))?)
        }
        Kind::Uint64 => Value::U64(Unit::of(name).read(word)?),
        _ => return Err("a form cannot have this field".into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::omitted::Rules;

    fn read<M: prost::Message + Default>(call: &str, form: &str) -> Result<M, ApiError> {
        let mut asked = Asked::new(Rules::of(call).unwrap().method.input());
        fill(&mut asked, &http::pairs(form).collect())?;
        Ok(asked.message.transcode_to().unwrap())
    }

    #[test]
    fn weights_amounts_and_times_are_typed_as_people_read_them() {
        assert_eq!(read::<proto::Flavor>("CreateFlavor", "weight_milli=+1.5").unwrap().weight_milli, 1500);
        assert_eq!(read::<proto::Setting>("SetSetting", "_unit=weight_milli&value=0.05").unwrap().value, 50);
        assert_eq!(read::<proto::Setting>("SetSetting", "value=50").unwrap().value, 50);
        let price: proto::SetPriceRequest = read("SetPrice", "nano_per_hour=0.05&from_millis=2027-01-01").unwrap();
        assert_eq!((price.nano_per_hour, price.from_millis), (50_000_000, 1_798_761_600_000));
        let refusal = read::<proto::Flavor>("CreateFlavor", "weight_milli=heavy").unwrap_err();
        assert_eq!(refusal.field, "weight_milli");
    }

    #[test]
    fn blank_rows_of_a_list_are_dropped_and_their_number_is_bounded() {
        let rows =
            "vm.data_disks.0.name=&vm.data_disks.0.size_bytes=&vm.data_disks.2.name=db&vm.data_disks.2.size_bytes=1G";
        let disks = read::<proto::CreateVmsRequest>("CreateVms", rows).unwrap().vm.unwrap().data_disks;
        assert_eq!(proto::DataDisk::list_text(&disks), "db 1 GiB");
        for form in ["data_disks.8.name=db", "data_disks.name=db", "data_disks=db"] {
            assert!(read::<proto::CreateVmRequest>("CreateVm", form).is_err(), "{form}");
        }
    }
}
