<?xml version="1.0" encoding="UTF-8"?>
<!-- Builds the Java library and the Spring Boot starter together. They are two modules, so that the library needs no
     Spring. This is no parent, although they repeat their plugins, so that each released jar installs without it. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>io.github.permitd</groupId>
  <artifactId>permitd-modules</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <modules>
    <module>java</module>
    <module>spring</module>
  </modules>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-install-plugin</artifactId>
        <version>3.2.0</version>
        <configuration>
          <skip>true</skip>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
