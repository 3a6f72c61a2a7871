<?xml version="1.0" encoding="UTF-8"?>
<!-- The log of a 4.x broker, which reads this file from conf/logback_broker.xml in its home. -->
<configuration>
  <appender name="file" class="ch.qos.logback.core.FileAppender">
    <file>${user.home}/logs/java.log</file>
    <encoder>
      <pattern>%d{HH:mm:ss.SSS} %-5level %logger{20} - %msg%n</pattern>
    </encoder>
  </appender>
  <root level="${compat.level:-INFO}">
    <appender-ref ref="file"/>
  </root>
</configuration>
