<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Evergate</short>
  <description>IKE and ESP. Forwarded packets need policies of their own.</description>
  <port protocol="udp" port="500"/>
  <port protocol="udp" port="4500"/>
  <protocol value="esp"/>
</service>
