//! The resources of the policy: a list for each kind, and the form that changes one.

use super::editor::{Control, Editor};
use crate::pages::{
    Failure, Page, all,
    entry::{self, Entry, text_of},
    failure::Problems,
    fields::Fields,
    one,
    paging::{PAGE_SIZE, Paged},
    review::{self, Review, Step},
    show,
    visit::{Submitted, Visit},
};
use askama::Template;
use axum::extract::Path;
use evergate_proto::admin::{
    GetResourceRequest, GetSchemaRequest, ListResourcesRequest, Resource, ResourceView, Role,
};
use toml::Table;

/// A table of the policy.
#[derive(Clone, Copy)]
struct Kind {
    key: &'static str,
    noun: &'static str,
}

const fn kind(key: &'static str, noun: &'static str) -> Kind {
    Kind { key, noun }
}

const KINDS: [Kind; 17] = [
    kind("connections", "connection"),
    kind("secrets", "secret"),
    kind("pools", "pool"),
    kind("gateways", "gateway"),
    kind("users", "user"),
    kind("access", "access rule"),
    kind("quotas", "quota"),
    kind("portal", "portal"),
    kind("oidc", "OIDC provider"),
    kind("radius", "RADIUS group"),
    kind("authorities", "authority"),
    kind("acme", "ACME certificate"),
    kind("ppks", "PPK"),
    kind("interfaces", "interface"),
    kind("algorithms", "algorithm profile"),
    kind("alerts", "webhook"),
    kind("retransmit", "retransmission"),
];

impl Kind {
    fn named(key: &str) -> Result<Self, Failure> {
        let found = KINDS.into_iter().find(|kind| kind.key == key);
        found.ok_or_else(|| Failure::not_found("The configuration has no such table."))
    }

    /// Whether the table has entries, rather than settings of its own.
    fn has_entries(&self) -> bool {
        !matches!(self.key, "retransmit" | "portal" | "alerts" | "algorithms")
    }

    fn path(&self) -> String {
        format!("/configuration/{}", self.key)
    }

    /// The JSON Schema of a resource. A TOML table keeps the order of the keys.
    async fn schema(&self, visit: &Visit) -> Result<Table, Failure> {
        let json = one(visit.api().get_schema(GetSchemaRequest {})).await?.json;
        let whole: Option<Table> = serde_json::from_str(&json).ok();
        let table = whole
            .as_ref()
            .and_then(|whole| whole.get("properties")?.get(self.key));
        let entry = table.and_then(|table| match self.has_entries() {
            true => table.get("additionalProperties")?.as_table(),
            false => table.as_table(),
        });
        entry
            .cloned()
            .ok_or_else(|| Failure::internal("The member's schema lacks this table."))
    }
}

#[derive(Template)]
#[template(path = "resources.html")]
struct List<'a> {
    visit: &'a Visit,
    kind: Kind,
    resources: Paged<Resource>,
}

pub(super) async fn first(visit: Visit) -> Page {
    list(visit, Path(KINDS[0].key.to_owned())).await
}

pub(super) async fn list(visit: Visit, Path(kind): Path<String>) -> Page {
    let kind = Kind::named(&kind)?;
    let request = ListResourcesRequest {
        kind: kind.key.to_owned(),
        search: visit.query.get("search").to_owned(),
        page_size: PAGE_SIZE,
        after: visit.query.optional("after"),
        view: None,
    };
    let rows = all(visit.api().list_resources(request)).await?;
    let resources = Paged::new(&visit, rows, |resource| resource.name.clone());
    visit.render(&List {
        visit: &visit,
        kind,
        resources,
    })
}

#[derive(Template)]
#[template(path = "resource_form.html")]
struct ResourceForm<'a> {
    visit: &'a Visit,
    kind: Kind,
    name: String,
    /// The version that the resource was read at; absent for a new resource.
    version: Option<u64>,
    editor: Editor,
    review: Option<Review>,
}

impl<'a> ResourceForm<'a> {
    async fn for_new(visit: &'a Visit, kind: &str, form: Option<&Fields>) -> Result<Self, Failure> {
        visit.needs(Role::Administrator)?;
        let kind = Kind::named(kind)?;
        Ok(Self {
            visit,
            kind,
            name: form
                .map(|form| form.get("name").to_owned())
                .unwrap_or_default(),
            version: None,
            editor: Editor::new(&kind.schema(visit).await?, &Table::new(), form),
            review: None,
        })
    }

    /// A submitted form is compared with the version that it was made from, so that it does not
    /// undo what others have changed meanwhile.
    async fn for_existing(
        visit: &'a Visit,
        kind: &str,
        form: Option<&Fields>,
    ) -> Result<Self, Failure> {
        visit.needs(Role::Administrator)?;
        let kind = Kind::named(kind)?;
        let given = form.unwrap_or(&visit.query);
        let view = ResourceView {
            version: given.number("version")?,
            ..ResourceView::default()
        };
        let key = kind.key.to_owned();
        let name = given.get("name").to_owned();
        let request = GetResourceRequest {
            kind: key,
            name,
            view: Some(view),
        };
        let resource = one(visit.api().get_resource(request)).await?;
        let present = text_of(&resource).parse();
        let present = present.map_err(|_| Failure::internal("The resource cannot be read."))?;
        Ok(Self {
            visit,
            kind,
            name: resource.name,
            version: Some(resource.version),
            editor: Editor::new(&kind.schema(visit).await?, &present, form),
            review: None,
        })
    }

    fn title(&self) -> String {
        match self.version {
            None => format!("New {}", self.kind.noun),
            Some(_) => format!("Edit {} {}", self.kind.noun, self.name),
        }
    }

    fn show(&self) -> Page {
        self.visit.render_as(self.editor.problems.status(), self)
    }

    async fn submit(mut self, form: &Fields) -> Page {
        if form.has("extend") || !self.editor.problems.is_empty() {
            return self.show();
        }
        let change = Entry {
            kind: self.kind.key,
            name: self.name.clone(),
            is_new: self.version.is_none(),
            replaces: String::new(),
            keys: self.editor.keys.clone(),
            settings: self.editor.settings.clone(),
            files: self.editor.files.clone(),
        };
        let status = match change.call(self.visit, review::dry_run()).await {
            Err(status) => status,
            Ok(effect) => match review::next(self.visit, form, effect).await? {
                Step::Review(review) => {
                    self.review = Some(*review);
                    return self.show();
                }
                Step::Apply(options) => match change.call(self.visit, options).await {
                    Ok(change) => return review::applied(&self.kind.path(), &change),
                    Err(status) => status,
                },
            },
        };
        let entry = [self.kind.key, &self.name];
        let entry = &entry[..if self.kind.has_entries() { 2 } else { 1 }];
        self.editor.problems = Problems::of(status, |key| self.editor.field_for(entry, key))?;
        self.show()
    }
}

pub(super) async fn new_form(visit: Visit, Path(kind): Path<String>) -> Page {
    ResourceForm::for_new(&visit, &kind, None).await?.show()
}

pub(super) async fn create(Path(kind): Path<String>, Submitted(visit, form): Submitted) -> Page {
    ResourceForm::for_new(&visit, &kind, Some(&form))
        .await?
        .submit(&form)
        .await
}

pub(super) async fn edit_form(visit: Visit, Path(kind): Path<String>) -> Page {
    ResourceForm::for_existing(&visit, &kind, None)
        .await?
        .show()
}

pub(super) async fn update(Path(kind): Path<String>, Submitted(visit, form): Submitted) -> Page {
    ResourceForm::for_existing(&visit, &kind, Some(&form))
        .await?
        .submit(&form)
        .await
}

pub(super) async fn remove(Path(kind): Path<String>, Submitted(visit, form): Submitted) -> Page {
    let kind = Kind::named(&kind)?;
    entry::remove(&visit, &form, (kind.key, kind.noun), &kind.path()).await
}
