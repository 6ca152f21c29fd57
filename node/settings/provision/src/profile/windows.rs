//! A PowerShell script that adds a connection for the client of Windows 10 and 11.

use super::{ProfileFile, ProfileLogin, algorithms::ClientAlgorithms, plan::Plan};
use crate::files::base64_lines;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use evergate_model::portal::ConnectMode;
use ipnet::IpNet;

/// AES-GCM comes last for IKE, because Windows 10 is not known to have it there.
pub(super) const ALGORITHMS: ClientAlgorithms = ClientAlgorithms {
    ike_ciphers: &[
        ("aes256", "AES256"),
        ("aes128", "AES128"),
        ("aes192", "AES192"),
        ("aes256gcm16", "GCMAES256"),
        ("aes128gcm16", "GCMAES128"),
    ],
    ike_hashes: &[("sha256", "SHA256"), ("sha384", "SHA384"), ("sha1", "SHA1")],
    groups: &[
        ("ecp256", "ECP256"),
        ("ecp384", "ECP384"),
        ("modp2048", "Group14"),
    ],
    hybrids: &[],
    esp_ciphers: &[
        ("aes256gcm16", "GCMAES256"),
        ("aes128gcm16", "GCMAES128"),
        ("aes192gcm16", "GCMAES192"),
        ("aes256", "AES256"),
        ("aes128", "AES128"),
        ("aes192", "AES192"),
    ],
    esp_hashes: &[("sha256", "SHA256128"), ("sha1", "SHA196")],
    pfs_groups: &[
        ("ecp256", "ECP256"),
        ("ecp384", "ECP384"),
        ("modp2048", "PFS2048"),
    ],
};

/// A verbatim string. PowerShell takes typographic quotation marks for plain ones.
fn quoted(text: &str) -> String {
    let letters = text.chars().flat_map(|c| {
        let is_quote = matches!(c, '\'' | '\u{2018}'..='\u{201b}');
        std::iter::repeat_n(c, 1 + usize::from(is_quote))
    });
    format!("'{}'", letters.collect::<String>())
}

/// Commands that have a cmdlet import these bytes, which it reads only from a file.
fn import(bytes: &[u8], cmdlet: &str) -> String {
    let lines = base64_lines(bytes);
    format!(
        "$file = New-TemporaryFile
try {{
    [IO.File]::WriteAllBytes($file.FullName, [Convert]::FromBase64String('
{lines}'))
    {cmdlet} -FilePath $file.FullName | Out-Null
}} finally {{
    Remove-Item $file
}}
"
    )
}

pub(super) fn files(plan: &Plan<'_>) -> Vec<ProfileFile> {
    // Without the byte order mark, Windows PowerShell reads the script in the local code page.
    let mut script = format!(
        "\u{feff}#Requires -RunAsAdministrator
# Adds a VPN connection. Run it with: powershell -ExecutionPolicy Bypass -File {}.ps1
$ErrorActionPreference = 'Stop'
$name = {}
",
        plan.stem(),
        quoted(&plan.title)
    );
    if let Some(authority) = &plan.gateway.authority {
        let cmdlet = r"Import-Certificate -CertStoreLocation Cert:\LocalMachine\Root";
        script += &import(&authority.der, cmdlet);
    }
    if let Some(own) = plan.certificate {
        let store = match plan.gateway.login {
            ProfileLogin::Signature => "LocalMachine",
            _ => "CurrentUser",
        };
        script += "$password = Read-Host -AsSecureString 'Password of your certificate'\n";
        let cmdlet = format!(
            r"Import-PfxCertificate -Password $password -CertStoreLocation Cert:\{store}\My"
        );
        script += &import(&own.pkcs12, &cmdlet);
    }
    script += &connection(plan);
    if has_triggers(plan) {
        script += &triggers(plan);
    }
    if let (Some(password), None) = (plan.password, plan.certificate) {
        script += &credential(plan, password);
    }
    vec![ProfileFile::new(
        plan.stem() + ".ps1",
        script.replace('\n', "\r\n"),
    )]
}

fn connection(plan: &Plan<'_>) -> String {
    let login = match plan.gateway.login {
        ProfileLogin::Password => "Eap -RememberCredential".to_owned(),
        ProfileLogin::EapTls => {
            format!("Eap -EapConfigXmlStream ([xml]{})", quoted(&eap_tls(plan)))
        }
        ProfileLogin::Signature => "MachineCertificate".to_owned(),
    };
    let is_everything = |net: &IpNet| net.prefix_len() == 0;
    let is_full = plan.is_full_tunnel();
    let split = if is_full { "" } else { " -SplitTunneling" };
    let ike = plan.ike;
    let esp = plan.esp;
    let address = quoted(&plan.address);
    let suffix = plan.gateway.domains.first();
    let suffix = suffix.map_or(String::new(), |domain| {
        format!(" -DnsSuffix {}", quoted(domain))
    });
    // The administrator who runs the script may not be the person who connects.
    let scope = if has_triggers(plan) {
        ""
    } else {
        " -AllUserConnection"
    };
    let mut script = format!(
        "Get-VpnConnection -AllUserConnection | Where-Object Name -EQ $name |
    Remove-VpnConnection -AllUserConnection -Force
Get-VpnConnection | Where-Object Name -EQ $name | Remove-VpnConnection -Force
Add-VpnConnection -Name $name -ServerAddress {address} -TunnelType Ikev2{split}{scope}{suffix} `
    -EncryptionLevel Required -AuthenticationMethod {login}
Set-VpnConnectionIPsecConfiguration -ConnectionName $name{scope} -Force `
    -EncryptionMethod {} -IntegrityCheckMethod {} -DHGroup {} `
    -CipherTransformConstants {} -AuthenticationTransformConstants {} -PfsGroup {}
",
        ike.cipher.1,
        ike.hash.1,
        ike.group.1,
        esp.cipher.1,
        esp.hash.unwrap_or(esp.cipher).1,
        esp.group.map_or("None", |group| group.1),
    );
    // Windows derives no routes from traffic selectors, and has no default route for IPv6.
    for net in plan
        .routes()
        .filter(|net| !(is_full && net.addr().is_ipv4()))
    {
        let prefixes = match is_everything(net) {
            true => vec!["::/1".to_owned(), "8000::/1".to_owned()],
            false => vec![net.to_string()],
        };
        for prefix in prefixes {
            script += &format!(
                "Add-VpnConnectionRoute -ConnectionName $name -DestinationPrefix '{prefix}'{scope}\n"
            );
        }
    }
    script
}

/// Whether Windows connects by itself, which it does only for a connection of one user.
fn has_triggers(plan: &Plan<'_>) -> bool {
    plan.connect() != ConnectMode::Manual
}

/// Each domain becomes a trigger, and a rule of the name resolution policy table (NRPT).
fn triggers(plan: &Plan<'_>) -> String {
    let servers = list(&plan.gateway.dns);
    let mut script = String::new();
    for domain in &plan.gateway.domains {
        // The dot makes it a suffix, and not the name of one host.
        let suffix = quoted(&format!(".{domain}"));
        script += &format!(
            "Add-VpnConnectionTriggerDnsConfiguration -ConnectionName $name -DnsSuffix {suffix} `
    -DnsIPAddress {servers} -Force\n"
        );
    }
    if !plan.settings.trusted_domains.is_empty() {
        script += &format!(
            "Add-VpnConnectionTriggerTrustedNetwork -ConnectionName $name -DnsSuffix {} -Force\n",
            list(&plan.settings.trusted_domains)
        );
    }
    script
}

fn list(items: &[impl ToString]) -> String {
    Vec::from_iter(items.iter().map(|item| quoted(&item.to_string()))).join(",")
}

/// Saves the user's name and password for the account that runs the script, for which there is no
/// cmdlet. The mask 7 selects the three texts of RASCREDENTIALS.
fn credential(plan: &Plan<'_>, password: &str) -> String {
    let user = quoted(plan.user);
    let password = quoted(password);
    let folder = if has_triggers(plan) {
        "APPDATA"
    } else {
        "ProgramData"
    };
    format!(
        r#"try {{
    Add-Type -Namespace Evergate -Name Ras -MemberDefinition '
    [StructLayout(LayoutKind.Sequential, CharSet = CharSet.Unicode)]
    struct Credentials {{
        public int Size, Mask;
        [MarshalAs(UnmanagedType.ByValTStr, SizeConst = 257)] public string User;
        [MarshalAs(UnmanagedType.ByValTStr, SizeConst = 257)] public string Password;
        [MarshalAs(UnmanagedType.ByValTStr, SizeConst = 16)] public string Domain;
    }}
    [DllImport("rasapi32.dll", CharSet = CharSet.Unicode)]
    static extern int RasSetCredentials(string book, string entry, ref Credentials c, bool clear);
    public static int Save(string book, string entry, string user, string password) {{
        var c = new Credentials {{ Mask = 7, User = user, Password = password, Domain = "" }};
        c.Size = Marshal.SizeOf(typeof(Credentials));
        return RasSetCredentials(book, entry, ref c, false);
    }}'
    $book = "$env:{folder}\Microsoft\Network\Connections\Pbk\rasphone.pbk"
    $code = [Evergate.Ras]::Save($book, $name, {user}, {password})
    if ($code) {{ throw "error $code" }}
}} catch {{
    Write-Warning "The password was not saved, so Windows will ask for it: $($_.Exception.Message)"
}}
"#
    )
}

/// The settings of EAP-TLS: a certificate of the user's store, and a server that is verified.
fn eap_tls(plan: &Plan<'_>) -> String {
    const BASE: &str = "http://www.microsoft.com/provisioning";
    let root = plan.gateway.authority.as_ref().map(|authority| {
        let thumbprint = digest(&SHA1_FOR_LEGACY_USE_ONLY, &authority.der);
        let bytes = thumbprint
            .as_ref()
            .iter()
            .map(|byte| format!("{byte:02x} "));
        format!(
            "<TrustedRootCA>{}</TrustedRootCA>",
            bytes.collect::<String>()
        )
    });
    let root = root.unwrap_or_default();
    let server = &plan.address;
    format!(
        r#"
<EapHostConfig xmlns="{BASE}/EapHostConfig">
  <EapMethod>
    <Type xmlns="{BASE}/EapCommon">13</Type>
    <VendorId xmlns="{BASE}/EapCommon">0</VendorId>
    <VendorType xmlns="{BASE}/EapCommon">0</VendorType>
    <AuthorId xmlns="{BASE}/EapCommon">0</AuthorId>
  </EapMethod>
  <Config>
    <Eap xmlns="{BASE}/BaseEapConnectionPropertiesV1">
      <Type>13</Type>
      <EapType xmlns="{BASE}/EapTlsConnectionPropertiesV1">
        <CredentialsSource>
          <CertificateStore><SimpleCertSelection>true</SimpleCertSelection></CertificateStore>
        </CredentialsSource>
        <ServerValidation>
          <DisableUserPromptForServerValidation>false</DisableUserPromptForServerValidation>
          <ServerNames>{server}</ServerNames>{root}
        </ServerValidation>
        <DifferentUsername>false</DifferentUsername>
      </EapType>
    </Eap>
  </Config>
</EapHostConfig>"#
    )
}
