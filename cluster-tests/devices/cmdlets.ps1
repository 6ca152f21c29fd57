# Runs a profile for Windows with stand-ins for the cmdlets that only Windows has, and prints their
# arguments as a line of JSON. The stand-ins take only documented parameters and values.
param($Script)
$calls = [ordered]@{}

function Note($Call) {
    $arguments = @{}
    $Call.BoundParameters.GetEnumerator() | ForEach-Object { $arguments[$_.Key] = "$($_.Value)" }
    $calls[$Call.MyCommand.Name] += @($arguments)
}

function Read-Host { [securestring]::new() }
function Get-VpnConnection { [CmdletBinding()] param([switch]$AllUserConnection) }

function Remove-VpnConnection {
    [CmdletBinding()] param([switch]$AllUserConnection, [switch]$Force)
}

function Import-Certificate {
    [CmdletBinding()] param($FilePath, $CertStoreLocation)
    $calls.root = [Security.Cryptography.X509Certificates.X509Certificate2]::new($FilePath).Subject
}

function Import-PfxCertificate {
    [CmdletBinding()] param($FilePath, $CertStoreLocation, [securestring]$Password)
    Note $MyInvocation
}

function Add-VpnConnection {
    [CmdletBinding()] param(
        $Name, $ServerAddress, $DnsSuffix, [xml]$EapConfigXmlStream,
        [ValidateSet('Ikev2')]$TunnelType,
        [ValidateSet('Required', 'Maximum', 'Custom')]$EncryptionLevel,
        [ValidateSet('Eap', 'MachineCertificate')]$AuthenticationMethod,
        [switch]$SplitTunneling, [switch]$AllUserConnection, [switch]$RememberCredential
    )
    Note $MyInvocation
}

function Set-VpnConnectionIPsecConfiguration {
    [CmdletBinding()] param(
        $ConnectionName, [switch]$AllUserConnection, [switch]$Force,
        [ValidatePattern('^(AES192|(GCM)?AES(128|256))$')]$EncryptionMethod,
        [ValidateSet('SHA1', 'SHA256', 'SHA384')]$IntegrityCheckMethod,
        [ValidateSet('Group14', 'ECP256', 'ECP384')]$DHGroup,
        [ValidatePattern('^(GCM)?AES(128|192|256)$')]$CipherTransformConstants,
        [ValidatePattern('^(SHA196|SHA256128|GCMAES(128|192|256))$')]
        $AuthenticationTransformConstants,
        [ValidateSet('None', 'PFS2048', 'ECP256', 'ECP384')]$PfsGroup
    )
    Note $MyInvocation
}

function Add-VpnConnectionRoute {
    [CmdletBinding()] param($ConnectionName, $DestinationPrefix, [switch]$AllUserConnection)
    Note $MyInvocation
}

function Add-VpnConnectionTriggerDnsConfiguration {
    [CmdletBinding()] param($ConnectionName, $DnsSuffix, [ipaddress[]]$DnsIPAddress, [switch]$Force)
    Note $MyInvocation
}

function Add-VpnConnectionTriggerTrustedNetwork {
    [CmdletBinding()] param($ConnectionName, [string[]]$DnsSuffix, [switch]$Force)
    Note $MyInvocation
}

$calls.warnings = "$(& $Script 3>&1)"
$calls | ConvertTo-Json -Depth 3 -Compress -EscapeHandling EscapeNonAscii
