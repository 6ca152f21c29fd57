//! Access rules in words, the form for one, and the question whether a person reaches something.

use super::{group_choices, names};
use crate::pages::{
    Console, Page, all,
    command::Command,
    entry::{self, Entry},
    failure::Problems,
    fields::Fields,
    one,
    paging::{PAGE_SIZE, Paged},
    review::Change,
    show,
    task::Task,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{
    Router,
    routing::{get, post},
};
use evergate_proto::{
    EVERYBODY,
    admin::{
        ExplainAccessRequest, ExplainAccessResponse, ListResourcesRequest, RemoteAccess, Role,
    },
};

const RULES: (&str, &str) = ("/rules", "Rules");

/// The table of the policy.
const KIND: &str = "access";

/// The fields of the form that are keys of a rule.
const FIELDS: [&str; 6] = ["name", "users", "groups", "to", "expires", "sources"];

/// The choices for the traffic to a destination, each with its protocol.
const PROTOCOLS: [(&str, &str); 4] = [
    ("", "Everything"),
    ("tcp", "TCP"),
    ("udp", "UDP"),
    ("icmp", "Ping"),
];

/// Rows of the form for further destinations.
const EMPTY_ROWS: usize = 2;

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route(RULES.0, get(list))
        .route("/rules/new", get(new_form).post(submit))
        .route("/rules/edit", get(edit_form).post(submit))
        .route("/rules/remove", post(remove))
        .route("/rules/enforce", post(enforce))
}

#[derive(Template)]
#[template(path = "rules.html")]
struct List<'a> {
    visit: &'a Visit,
    state: RemoteAccess,
    rules: Paged<Fields>,
    problems: Problems,
    answer: Option<(ExplainAccessResponse, Command)>,
}

/// The people to whom a rule applies.
fn audience(rule: &Fields) -> String {
    let everybody = rule.has("everybody").then(|| "Everybody".to_owned());
    let groups = rule.all("groups").map(|name| format!("group {name}"));
    let users = rule.all("users").map(str::to_owned);
    Vec::from_iter(everybody.into_iter().chain(groups).chain(users)).join(", ")
}

/// Answers the question in the visit's query.
async fn explain(visit: &Visit) -> Result<(ExplainAccessResponse, Command), tonic::Status> {
    let query = &visit.query;
    let address = query.get("address");
    let port = query.optional("port");
    let wrong = |_| tonic::Status::invalid_argument("the port is not a number");
    let request = ExplainAccessRequest {
        user: query.get("user").to_owned(),
        address: address.to_owned(),
        protocol: query.get("protocol").to_owned(),
        port: port.as_deref().map(str::parse).transpose().map_err(wrong)?,
        ..ExplainAccessRequest::default()
    };
    let destination = match port {
        None => address.to_owned(),
        Some(port) if address.contains(':') => format!("[{address}]:{port}"),
        Some(port) => format!("{address}:{port}"),
    };
    let command = Command::new("access explain")
        .word(&request.user)
        .word(&destination);
    let command = command.option("--protocol", &request.protocol);
    Ok((one(visit.api().explain_access(request)).await?, command))
}

async fn list(visit: Visit) -> Page {
    let request = ListResourcesRequest {
        kind: KIND.to_owned(),
        page_size: PAGE_SIZE,
        after: visit.query.optional("after"),
        ..ListResourcesRequest::default()
    };
    let rules = all(visit.api().list_resources(request)).await?;
    let rules = rules.iter().map(entry::fields_of).collect();
    let mut page = List {
        visit: &visit,
        state: super::state(&visit).await?,
        rules: Paged::new(&visit, rules, |rule| rule.get("name").to_owned()),
        problems: Problems::default(),
        answer: None,
    };
    if visit.query.has("address") {
        match explain(&visit).await {
            Ok(answer) => page.answer = Some(answer),
            Err(status) => page.problems = Problems::among(status, &["user", "address", "port"])?,
        }
    }
    visit.render_as(page.problems.status(), &page)
}

fn is_offered(protocol: &str) -> bool {
    PROTOCOLS.iter().any(|(own, _)| *own == protocol)
}

/// The rows of the form that have an address, each with its protocol and its ports.
fn rows(form: &Fields) -> Vec<[&str; 3]> {
    let all = form
        .all("to")
        .zip(form.all("protocol"))
        .zip(form.all("ports"));
    let rows = all.map(|((to, protocol), ports)| [to, protocol, ports].map(str::trim));
    rows.filter(|[to, ..]| !to.is_empty()).collect()
}

/// The traffic selectors for the rows of the form. Several ports give a selector each.
fn selectors(form: &Fields) -> Result<Vec<String>, String> {
    let is_range = |text: &&str| text.splitn(2, '-').all(|port| port.parse::<u16>().is_ok());
    let mut all = Vec::new();
    for [to, protocol, ports] in rows(form) {
        let ports = ports.split([',', ' ']).filter(|port| !port.is_empty());
        match (protocol, Vec::from_iter(ports).as_slice()) {
            ("", []) => all.push(to.to_owned()),
            ("", _) => return Err(format!("choose TCP or UDP for the ports of {to}")),
            ("tcp" | "udp", ports) if !ports.iter().all(is_range) => {
                return Err(format!(
                    "the ports of {to} must be numbers up to 65535, or ranges"
                ));
            }
            ("icmp", [_, ..]) => return Err(format!("a ping has no ports: remove those of {to}")),
            ("icmp", []) if to.contains(':') => all.push(format!("{to}[icmpv6]")),
            (_, []) => all.push(format!("{to}[{protocol}]")),
            (_, ports) => all.extend(ports.iter().map(|port| format!("{to}[{protocol}/{port}]"))),
        }
    }
    Ok(all)
}

#[derive(Template)]
#[template(path = "rule_form.html")]
struct RuleForm<'a> {
    visit: &'a Visit,
    task: Task<'a>,
    state: RemoteAccess,
    rows: Vec<[&'a str; 3]>,
    /// Whether the new rule can take the place of [`EVERYBODY`].
    may_replace: bool,
}

fn is_new(visit: &Visit) -> bool {
    visit.path == "/rules/new"
}

fn task<'a>(visit: &Visit, form: &'a Fields) -> Task<'a> {
    match is_new(visit) {
        true => Task::new("Add a rule", RULES, form),
        false => Task::new(&format!("Edit the rule {}", form.get("name")), RULES, form),
    }
}

async fn show_form<'a>(visit: &'a Visit, task: Task<'a>, mut rows: Vec<[&'a str; 3]>) -> Page {
    rows.extend([[""; 3]; EMPTY_ROWS]);
    let state = super::state(visit).await?;
    let may_replace = is_new(visit) && entry::read(visit, KIND, EVERYBODY).await.is_ok();
    let status = task.problems.status();
    visit.render_as(
        status,
        &RuleForm {
            visit,
            task,
            state,
            rows,
            may_replace,
        },
    )
}

async fn new_form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    show_form(&visit, task(&visit, &Fields::default()), Vec::new()).await
}

async fn edit_form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    let rule = entry::read(&visit, KIND, visit.query.get("name")).await?;
    let rule = super::with_lists(&rule, &["users", "sources"]);
    let rows = rule.all("to").map(show::selector_parts).collect();
    show_form(&visit, task(&visit, &rule), rows).await
}

async fn submit(Submitted(visit, form): Submitted) -> Page {
    visit.needs(Role::Administrator)?;
    let mut task = task(&visit, &form);
    let mut rule = Entry::of(KIND, &form, is_new(&visit));
    if form.has("replace") {
        EVERYBODY.clone_into(&mut rule.replaces);
    }
    // A group from a provider may have a comma in its name.
    let chosen = form.all("groups").map(str::to_owned);
    rule.set(
        "groups",
        Vec::from_iter(chosen.chain(names(&form, "new_groups"))),
    );
    rule.set("users", names(&form, "users"));
    rule.set("everybody", form.has("everybody"));
    match selectors(&form) {
        Ok(all) => rule.set("to", all),
        Err(problem) => task.problems.add("to".to_owned(), &problem),
    }
    rule.set("expires", form.get("expires"));
    rule.set("sources", names(&form, "sources"));
    let call = |options| rule.call(&visit, options);
    if task
        .submit(&visit, rule.command(), &FIELDS, call)
        .await?
        .is_none()
    {
        return show_form(&visit, task, rows(&form)).await;
    }
    let joining = match form.has("new_groups") {
        true => "People join its new group when you invite or edit them, or at your provider.",
        false => "",
    };
    // The page of the rules says where they have no effect.
    done(RULES.0, &format!("The rule is saved. {joining}"))
}

async fn remove(Submitted(visit, form): Submitted) -> Page {
    entry::remove(&visit, &form, (KIND, "rule"), RULES.0).await
}

/// Turns the rules on for a connection.
async fn enforce(Submitted(visit, form): Submitted) -> Page {
    let mut connection = Entry::of("connections", &form, false);
    connection.set("access_rules", true);
    let change = Change {
        visit: &visit,
        form: &form,
        title: format!(
            "Let the users of {} reach only what a rule allows",
            connection.name
        ),
        back: RULES.0.to_owned(),
        review: None,
    };
    let call = |options| connection.call(&visit, options);
    change.carry_out(RULES.0, connection.command(), call).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_passes_through_the_form_unchanged() {
        let all = [
            "10.0.0.1[tcp/443]",
            "10.1.0.0/16",
            "fd00::1[icmpv6]",
            "10.0.0.2[gre]",
        ];
        let mut form = Fields::default();
        for parts in all.map(show::selector_parts).into_iter().chain([[""; 3]]) {
            for (name, value) in ["to", "protocol", "ports"].into_iter().zip(parts) {
                form.add(name, value);
            }
        }
        assert_eq!(selectors(&form).unwrap(), all);
    }

    #[test]
    fn ports_need_a_protocol_and_each_gives_a_selector() {
        let of = |query: &str| selectors(&Fields::parse(query.as_bytes()).unwrap());
        assert!(of("to=10.0.0.1&protocol=&ports=22").is_err());
        assert!(of("to=10.0.0.1&protocol=tcp&ports=99999").is_err());
        let both = of("to=10.0.0.1&protocol=tcp&ports=80,+443").unwrap();
        assert_eq!(both, ["10.0.0.1[tcp/80]", "10.0.0.1[tcp/443]"]);
    }
}
