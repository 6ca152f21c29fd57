//! Members, virtual gateways, their takeovers, and certificates.

use super::{
    Console, Page, all,
    command::Command,
    confirmation::Confirmation,
    one, replacement, show,
    takeovers::Timeline,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{
    Router,
    extract::Path,
    routing::{get, post},
};
use evergate_proto::admin::{
    Certificate, ClusterGateway, DrainMemberRequest, GetTopologyRequest, ListCertificatesRequest,
    ListGatewaysRequest, ListMembersRequest, ListTakeoversRequest, Member, MemberStage,
    MoveGatewayRequest, RemoveMemberRequest, RenewCertificateRequest, Role,
};

/// Takeovers on the page.
const TAKEOVERS: u32 = 20;

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/cluster", get(page))
        .route("/cluster/members/{name}/replace", get(replacement::page))
        .route("/cluster/members/{name}/drain", post(drain))
        .route(
            "/cluster/members/{name}/remove",
            get(ask_to_remove).post(remove),
        )
        .route("/cluster/move", post(move_gateway))
        .route("/cluster/certificates", get(certificates).post(renew))
}

#[derive(Template)]
#[template(path = "cluster.html")]
struct Cluster<'a> {
    visit: &'a Visit,
    members: Vec<Member>,
    silent: Vec<String>,
    gateways: Vec<ClusterGateway>,
    timelines: Vec<Timeline>,
}

impl Cluster<'_> {
    /// A standalone member has no address for other members.
    fn is_standalone(&self) -> bool {
        self.members.iter().all(|member| member.address.is_empty())
    }

    /// The members that are offered as a gateway's next owner.
    fn successors(&self, gateway: &ClusterGateway) -> Vec<&str> {
        let others = self.members.iter().filter(|member| {
            let runs =
                member.stage() == MemberStage::Unspecified && !self.silent.contains(&member.name);
            runs && !member.arbiter && !member.draining && member.name != gateway.member
        });
        others.map(|member| &member.name[..]).collect()
    }
}

async fn page(visit: Visit) -> Page {
    let latest = ListTakeoversRequest {
        page_size: TAKEOVERS,
    };
    let (members, gateways, topology, takeovers) = tokio::try_join!(
        async { one(visit.api().list_members(ListMembersRequest {})).await },
        async { one(visit.api().list_gateways(ListGatewaysRequest {})).await },
        async { one(visit.api().get_topology(GetTopologyRequest {})).await },
        async { one(visit.api().list_takeovers(latest)).await },
    )?;
    visit.render(&Cluster {
        visit: &visit,
        members: members.members,
        silent: topology.silent,
        gateways: gateways.gateways,
        timelines: takeovers.takeovers.into_iter().map(Timeline::new).collect(),
    })
}

async fn drain(Path(member): Path<String>, Submitted(visit, form): Submitted) -> Page {
    let undo = form.has("undo");
    let request = DrainMemberRequest {
        member: member.clone(),
        undo,
        until_restart: false,
    };
    let moved = one(visit.api().drain_member(request)).await?.moved;
    let notice = match undo {
        true => format!("{member} may serve gateways again."),
        false => format!(
            "{member} is drained: {} moved.",
            show::counted(moved, "gateway")
        ),
    };
    done("/cluster", &notice)
}

async fn ask_to_remove(visit: Visit, Path(name): Path<String>) -> Page {
    visit.needs(Role::Administrator)?;
    let own = match name == visit.status.member {
        true => " This console is that member's: go on at another member's console afterwards.",
        false => "",
    };
    let confirmation = Confirmation {
        visit: &visit,
        question: format!("Remove {name} from the cluster?"),
        effect: format!(
            "Its gateways move to other members first, with their tunnels. It loses its vote, and \
             needs a new token to join again. Fewer than three voters survive no failure.{own}"
        ),
        button: "Remove",
        back: "/cluster".to_owned(),
        command: Command::new("member remove").word(&name),
    };
    confirmation.show()
}

async fn remove(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    let request = RemoveMemberRequest {
        name: name.clone(),
        force: false,
    };
    let warnings = one(visit.api().remove_member(request)).await?.warnings;
    let warnings = Vec::from_iter(warnings.iter().map(|text| show::sentence(text)));
    done(
        "/cluster",
        &format!("{name} is removed. {}", warnings.join(" ")),
    )
}

async fn move_gateway(Submitted(visit, form): Submitted) -> Page {
    let gateway = form.get("gateway").to_owned();
    let member = form.get("member").to_owned();
    let notice = format!("{member} serves {gateway} now.");
    visit
        .api()
        .move_gateway(MoveGatewayRequest { gateway, member })
        .await?;
    done("/cluster", &notice)
}

#[derive(Template)]
#[template(path = "certificates.html")]
struct Certificates<'a> {
    visit: &'a Visit,
    certificates: Vec<Certificate>,
}

async fn certificates(visit: Visit) -> Page {
    let certificates = all(visit.api().list_certificates(ListCertificatesRequest {})).await?;
    visit.render(&Certificates {
        visit: &visit,
        certificates,
    })
}

async fn renew(Submitted(visit, form): Submitted) -> Page {
    let name = form.get("name").to_owned();
    visit
        .api()
        .renew_certificate(RenewCertificateRequest { name })
        .await?;
    done("/cluster/certificates", "The certificate is being ordered.")
}
