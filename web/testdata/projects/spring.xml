<!-- .ci/tools.sh downloads these libraries, with which manual_web_routes_test.go runs the manual's recipe for Spring. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId><artifactId>spring</artifactId><version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-webmvc</artifactId><version>4.2.1</version>
    </dependency>
    <dependency>
      <groupId>com.google.code.gson</groupId><artifactId>gson</artifactId><version>2.15.0</version>
    </dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin><artifactId>maven-dependency-plugin</artifactId><version>3.11.0</version></plugin>
    </plugins>
  </build>
</project>
