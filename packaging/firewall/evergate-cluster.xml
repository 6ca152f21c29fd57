<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Evergate cluster</short>
  <description>Connections between the members of a cluster.</description>
  <port protocol="tcp" port="4510"/>
</service>
